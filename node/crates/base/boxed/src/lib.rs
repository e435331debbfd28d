//! Layer 0: the `#[boxed]` attribute, which keeps the future of an `async fn` inside its crate.
//!
//! A crate that awaits a plain `async fn` compiles its body, and proves again that every nested future is `Send`. A
//! boxed future is checked and compiled once, where it is defined, for one allocation per call.
//!
//! `async-trait` and `async-recursion` box futures too, but they add lifetime bounds. With such bounds, rustc does not
//! share its proofs of `Send` between functions.

use proc_macro::TokenStream;
use quote::{ToTokens as _, format_ident, quote};
use syn::visit_mut::{self, VisitMut};
use syn::{Block, FnArg, ImplItem, Item, Lifetime, Pat, ReturnType, Signature, Stmt, TraitItem, Type, parse_quote};

/// Makes an `async fn` return `Pin<Box<dyn Future + Send>>`. On a trait or an `impl`, applies to each `async fn`.
///
/// All borrowed arguments share one lifetime, so the function may name at most one. The future is `'static` if no
/// argument is borrowed.
#[proc_macro_attribute]
pub fn boxed(_arguments: TokenStream, item: TokenStream) -> TokenStream {
    let mut item = syn::parse_macro_input!(item as Item);
    match &mut item {
        Item::Fn(function) => box_function(&mut function.sig, Some(&mut function.block)),
        Item::Impl(block) => {
            for item in &mut block.items {
                if let ImplItem::Fn(method) = item {
                    box_function(&mut method.sig, Some(&mut method.block));
                }
            }
        }
        Item::Trait(definition) => {
            for item in &mut definition.items {
                if let TraitItem::Fn(method) = item {
                    box_function(&mut method.sig, method.default.as_mut());
                }
            }
        }
        _ => return quote!(compile_error!("#[boxed] applies to a function, a trait or an impl");).into(),
    }
    item.into_token_stream().into()
}

fn box_function(signature: &mut Signature, body: Option<&mut Block>) {
    if signature.asyncness.take().is_none() {
        return;
    }
    let lifetime = unify_lifetimes(signature);
    let output: Type = match &signature.output {
        ReturnType::Default => parse_quote!(()),
        ReturnType::Type(_, output) => (**output).clone(),
    };
    signature.output = parse_quote!(-> ::std::pin::Pin<Box<dyn Future<Output = #output> + Send + #lifetime>>);
    let Some(body) = body else { return };
    let bindings = capture_arguments(signature);
    let statements = &body.stmts;
    let future = quote!(Box::pin(async move {
        // An async block has no declared type, and coercions in the body need one.
        if let Some(output) = None::<#output> {
            return output;
        }
        #(#bindings)*
        #(#statements)*
    }));
    body.stmts = vec![Stmt::Expr(syn::Expr::Verbatim(future), None)];
}

/// Gives every elided lifetime the same name, and returns the lifetime of the future.
fn unify_lifetimes(signature: &mut Signature) -> Lifetime {
    let declared = signature.generics.lifetimes().next().map(|parameter| parameter.lifetime.clone());
    let mut elided = ElidedLifetimes { name: declared.clone().unwrap_or_else(|| parse_quote!('call)), is_used: false };
    elided.visit_signature_mut(signature);
    match declared {
        Some(lifetime) => lifetime,
        None if elided.is_used => {
            let name = elided.name;
            signature.generics.params.insert(0, parse_quote!(#name));
            name
        }
        None => parse_quote!('static),
    }
}

/// Returns statements that move every argument into the future. An async block alone would leave out unused arguments
/// and fields, and so release a guard before the work starts.
fn capture_arguments(signature: &mut Signature) -> Vec<Stmt> {
    let mut bindings = Vec::new();
    for (index, argument) in signature.inputs.iter_mut().enumerate() {
        match argument {
            FnArg::Receiver(receiver) => {
                let name = receiver.self_token;
                bindings.push(parse_quote!(let _captured = &#name;));
            }
            FnArg::Typed(argument) => {
                let name = match &*argument.pat {
                    Pat::Ident(pattern) => pattern.ident.clone(),
                    _ => format_ident!("argument_{index}"),
                };
                let pattern = std::mem::replace(&mut *argument.pat, parse_quote!(#name));
                bindings.push(parse_quote!(let _captured = #name;));
                bindings.push(parse_quote!(let #pattern = _captured;));
            }
        }
    }
    bindings
}

struct ElidedLifetimes {
    name: Lifetime,
    is_used: bool,
}

impl VisitMut for ElidedLifetimes {
    fn visit_lifetime_mut(&mut self, lifetime: &mut Lifetime) {
        if lifetime.ident == "_" {
            *lifetime = self.name.clone();
            self.is_used = true;
        }
    }

    fn visit_receiver_mut(&mut self, receiver: &mut syn::Receiver) {
        if let syn::ReceiverKind::Reference(_, lifetime, _) = &mut receiver.kind {
            lifetime.get_or_insert_with(|| parse_quote!('_));
        }
        visit_mut::visit_receiver_mut(self, receiver);
    }

    fn visit_type_reference_mut(&mut self, reference: &mut syn::TypeReference) {
        reference.lifetime.get_or_insert_with(|| parse_quote!('_));
        visit_mut::visit_type_reference_mut(self, reference);
    }

    // The lifetimes in `Fn(&T)` and `fn(&T)` belong to the callback.
    fn visit_parenthesized_generic_arguments_mut(&mut self, _: &mut syn::ParenthesizedGenericArguments) {}

    fn visit_type_fn_ptr_mut(&mut self, _: &mut syn::TypeFnPtr) {}
}
