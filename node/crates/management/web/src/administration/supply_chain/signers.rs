//! Lists, adds, replaces and removes signers.

use api::resources::signers::{self, PutSigner, Signer, SignerName};
use api::{Access, Error, Operation, Resource};
use maud::{Html, html};

use super::frame::{self, SIGNERS};
use crate::administration::{input, parts};
use crate::{Field, Form, Icon, Nav, Outcome, Page, PageRequest, Route, action, ui};

const NEW: &str = "/console/admin/signer/new";
const REPLACE: &str = "/console/admin/signer/replace";
const REMOVE: &str = "/console/admin/signer/remove";

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::page(SIGNERS, Access::Role(Operation::ListGates), page),
        action::route(NEW, Access::Role(Operation::SetSigner), form, save),
        action::route(REPLACE, Access::Role(Operation::SetSigner), form, save),
        action::route(REMOVE, Access::Role(Operation::SetSigner), form, remove),
    ]
}

async fn page(request: PageRequest) -> Result<Page, Error> {
    let page = signers::list(&request.api, input::listing(&request)).await?;
    let rows = html! { @for signer in &page.items { (row(&request, signer)) } };
    let table = ui::table("Signers", &["Name", "Key or identity", "Gates", "~Changed", ""], rows);
    let explanation = "Add the public key or the keyless identity with which your pipeline signs images.";
    let list = parts::paged(&request, &page, table, ui::empty(Icon::KEY, "No signers", explanation, html! {}));
    Ok(frame::page(&request, "Signers", Some("Filter signers"), ui::panel(list))
        .subtitle("Whose signatures count. A signer has no effect until a gate names it.")
        .actions(parts::create_button(&request, "New signer", NEW)))
}

fn row(request: &PageRequest, signer: &Signer) -> Html {
    let name = &signer.name;
    let gates = Vec::from_iter(signer.gates.iter().map(|prefix| input::prefix_value(prefix).to_owned()));
    html! {
        tr {
            td.strong { (ui::text(name)) }
            td {
                @if let Some((algorithm, digest)) = signer.fingerprint.as_deref().and_then(|it| it.rsplit_once(' ')) {
                    (algorithm) " " (ui::digest(digest))
                }
                @if let Some(identity) = &signer.identity { (ui::code(identity)) }
                @if let Some(issuer) = &signer.issuer { span.sub { "From " (ui::text(issuer)) } }
                @if signer.has_trusted_root { span.sub { "With its own trusted root" } }
            }
            td { (parts::chips(&gates)) }
            td { (ui::ago(signer.changed_at_ms)) span.sub { "by " (ui::text(&signer.changed_by)) } }
            td { (parts::named_buttons(request.can_operate(), name, [("Remove", REMOVE), ("Replace", REPLACE)])) }
        }
    }
}

fn name(request: &PageRequest) -> SignerName {
    SignerName { signer: request.get("name").to_owned() }
}

fn fields(current: Option<&Signer>) -> [Field; 5] {
    [
        Field::textarea("key", "Public key").help("The content of `cosign.pub`. Leave it empty for keyless signing."),
        Field::heading("Keyless signing"),
        Field::text("issuer", "Issuer URL")
            .values(current.and_then(|signer| signer.issuer.as_ref()))
            .placeholder("https://token.actions.githubusercontent.com"),
        Field::text("identity", "Identity")
            .values(current.and_then(|signer| signer.identity.as_ref()))
            .help("The URL or email address in the certificate, such as `https://github.com/example/*`."),
        Field::textarea("trusted_root", "Trusted root")
            .values(current.and_then(|signer| signer.trusted_root.as_ref()))
            .help("The content of `trusted_root.json`. Leave it empty for the public Sigstore instance."),
    ]
}

async fn form(request: PageRequest) -> Result<Form, Error> {
    // A later error would show the form again, with what was entered.
    request.params.iter().try_for_each(|(_, value)| signers::refuse_private_key(value))?;
    let SignerName { signer } = name(&request);
    let resource = Resource::Signer(signer.clone());
    let form = |title: &str, submit: &str| Form::new(Nav::SupplyChain, title, submit, SIGNERS);
    if request.path == NEW {
        let name = Field::text("name", "Name").required().help("Gates refer to the signer by this name.");
        return Ok(form("New signer", "Add signer").guard(resource).field(name).fields(fields(None)));
    }
    let current = signers::get(&request.api, name(&request)).await?;
    let form = match request.path.as_str() {
        REPLACE => form(&format!("Replace the signer {signer}"), "Replace signer")
            .edits(resource)
            .fields(fields(Some(&current))),
        _ => form(&format!("Remove the signer {signer}"), "Remove signer").guard(resource),
    };
    Ok(if current.gates.is_empty() { form } else { form.destructive(signer) })
}

async fn save(request: PageRequest) -> Result<Outcome, Error> {
    let SignerName { signer } = name(&request);
    if request.path == NEW {
        input::require_unused(&signer, signers::get(&request.api, name(&request)).await)?;
    }
    let [key, issuer, identity, trusted_root] =
        ["key", "issuer", "identity", "trusted_root"].map(|field| request.optional(field));
    Ok(parts::outcome(&signers::put(&request.api, PutSigner { signer, key, issuer, identity, trusted_root }).await?))
}

async fn remove(request: PageRequest) -> Result<Outcome, Error> {
    Ok(parts::outcome(&signers::delete(&request.api, name(&request)).await?))
}
