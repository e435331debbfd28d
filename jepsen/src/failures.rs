//! `jepsen failures` checks that every recommended layout survives any one failure.
//!
//! ```text
//! cell       the checks, which are the same for every layout and failure
//! clients    a client that moves a tag, and one that reads it at every ready node
//! inject     causes and repairs a failure
//! table      the layouts and the failures, as the production checklist lists them
//! ```

mod cell;
mod clients;
mod inject;
mod table;

use std::path::PathBuf;

use clap::{Args, ValueEnum};

use self::table::{Failure, Layout};
use crate::outcome::Outcome;
use crate::runner::Runner;

#[derive(Args, Debug)]
pub(crate) struct Options {
    /// Default: all layouts
    #[arg(value_name = "LAYOUT")]
    layouts: Vec<Layout>,
    /// Default: all failures
    #[arg(long = "failure", value_name = "FAILURE", value_delimiter = ',')]
    failures: Vec<Failure>,
    /// The directory of the programs to check, such as those of a release
    #[arg(long, value_name = "DIRECTORY")]
    programs: Option<PathBuf>,
}

pub(crate) fn run(options: &Options) -> Result<Outcome, String> {
    options.programs.as_deref().inspect(|directory| tests::binaries::use_programs_in(directory));
    let Some(Runner { host, runtime }) = Runner::prepare("failures")? else { return Ok(Outcome::NotRun) };
    let mut outcome = Outcome::Held;
    for &layout in or_all(&options.layouts) {
        for &failure in or_all(&options.failures).iter().filter(|failure| layout.scenario(**failure).can_run()) {
            match runtime.block_on(cell::run(&host, layout, failure))? {
                Ok(pause) => println!("{layout:?}, {failure:?}: passed; the first push succeeded after {pause:.1?}"),
                Err(violation) => {
                    println!("{layout:?}, {failure:?}: BROKEN: {violation}");
                    outcome = Outcome::Broken;
                }
            }
        }
    }
    Ok(outcome)
}

fn or_all<T: ValueEnum>(selected: &[T]) -> &[T] {
    if selected.is_empty() { T::value_variants() } else { selected }
}
