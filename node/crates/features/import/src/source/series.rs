//! An incremental export together with its bases. They supply only blobs, so their deleted images never return.

use super::Source;
use crate::failure::Failure;

pub(crate) fn add_bases(source: &mut dyn Source, bases: Vec<Box<dyn Source>>) -> Result<(), Failure> {
    let invalid = |message: &str| Err(Failure::Permanent(message.to_owned()));
    for base in bases {
        let Some((older, newest)) = base.provenance().zip(source.provenance()) else {
            return invalid("with --base, every source must be an export; name what `cluster-cli export` wrote");
        };
        let is_newer = (older.incarnation, older.revision) > (newest.incarnation, newest.revision);
        if older.cluster == newest.cluster && is_newer {
            return invalid("a --base is newer than --from; pass the newest export as --from");
        }
        source.add_base(base);
    }
    Ok(())
}
