//! The oracle rejects each kind of anomaly.

use domain::{Digest, Revision};
use simulation::oracle::{Key, Oracle, Source};

const KEY: Key = Key { repository: "own/api", tag: "latest" };
const FIRST: Digest = Digest::Sha256([1; 32]);
const SECOND: Digest = Digest::Sha256([2; 32]);

#[test]
fn read_must_return_what_any_earlier_response_showed() {
    for source in [Source::Write, Source::LinearizableRead, Source::LocalRead] {
        let mut oracle = Oracle::default();
        oracle.begin_write(FIRST);
        let concurrent = oracle.lower_bound(KEY);
        oracle.observe(KEY, Revision(5), FIRST, source).unwrap();
        assert!(concurrent.check(KEY, Revision(0)).is_ok());
        assert!(oracle.lower_bound(KEY).check(KEY, Revision(4)).is_err(), "{source:?}");
    }
}

#[test]
fn write_must_follow_what_was_visible_when_it_began() {
    let mut oracle = Oracle::default();
    oracle.begin_write(FIRST);
    oracle.observe(KEY, Revision(5), FIRST, Source::LocalRead).unwrap();
    oracle.begin_write(SECOND);
    assert!(oracle.observe(KEY, Revision(4), SECOND, Source::Write).is_err());
}

#[test]
fn revision_has_only_one_value() {
    let mut oracle = Oracle::default();
    oracle.begin_write(FIRST);
    oracle.begin_write(SECOND);
    oracle.observe(KEY, Revision(5), FIRST, Source::LocalRead).unwrap();
    assert!(oracle.observe(KEY, Revision(5), SECOND, Source::Write).is_err());
}

#[test]
fn read_must_return_a_written_value() {
    assert!(Oracle::default().observe(KEY, Revision(5), FIRST, Source::LinearizableRead).is_err());
}
