//! Operator warnings about the secrets that are lost when a backup is restored without the cluster's keys.

pub(crate) const CERTIFICATE: &str = "the cluster's TLS certificate cannot be used, because its key was not restored; \
                                      install or order a new one (`cluster-cli cert --help`)";

pub(crate) fn webhook(name: &str) -> String {
    format!(
        "webhook {name} sends nothing, because its URL and secrets were not restored; run \
         `cluster-cli webhook add {name} URL --replace` with its former options"
    )
}

pub(crate) fn dnssec_key(tag: u32) -> String {
    format!(
        "DNSSEC key {tag} signs nothing, because it was not restored; run `cluster-cli dns add-key`, replace the DS \
         record, then run `cluster-cli dns remove-key {tag} --ds-withdrawn`"
    )
}
