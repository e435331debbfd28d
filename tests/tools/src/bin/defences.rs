//! Mutation testing for the security controls in `tests/defences.txt`: disables each in turn and checks that its test
//! fails. Exits with 1 unless every test passes on the original code and fails on the mutant.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::{fs, thread};

use clap::Parser;
use tests::binaries::{remove_package_variables, repository};
use tests::security_controls::switches::{Diagnostic, SWITCH_VARIABLE, add_switches, parse_errors, take_suspects};
use tests::security_controls::{SecurityControl, Sources, load, read_sources};

/// A test that detects its mutant often sleeps until a deadline, so more tests run than a small machine has cores.
const CONCURRENT_TESTS: usize = 3;
/// A test that takes longer is killed with its processes, and has no result. In the syntax of `timeout`.
const TEST_TIMEOUT: &str = "10m";
/// What the end-to-end tests build in `tests::binaries`.
const PROGRAMS: &[&str] = &["--bin=longshore-node", "--bin=cluster-cli", "--bin=docker-credential-longshore"];

/// Disables each security control in turn, and checks that its test fails.
///
/// Running the tests needs root, because they are confined to a loopback-only network.
#[derive(Debug, Parser)]
#[command(name = "defences")]
struct Arguments {
    /// Select the controls whose id or description contains one of these words. Default: all
    #[arg(value_name = "WORD")]
    words: Vec<String>,
    /// Only type-check the mutants, many at a time
    #[arg(long)]
    check: bool,
    /// Only print what each mutation changes
    #[arg(long)]
    list: bool,
    /// Mutate the working tree instead of a copy in target/defences. This reuses its build cache, but an interrupted
    /// run leaves mutants in the source
    #[arg(long)]
    in_place: bool,
}

fn main() -> ExitCode {
    let Arguments { words, check, list, in_place } = match Arguments::try_parse() {
        Ok(arguments) => arguments,
        Err(usage) => {
            eprint!("{usage}");
            return ExitCode::from(64);
        }
    };
    let root = if in_place || list { repository().to_owned() } else { copy_project() };
    let project = Project { sources: read_sources(&root), root };
    let mut controls = match load(&project.root, &project.sources) {
        Ok(controls) => controls,
        Err(problems) => {
            eprintln!("error: tests/defences.txt does not match the source:\n{}", problems.join("\n"));
            return ExitCode::FAILURE;
        }
    };
    controls.retain(|SecurityControl { id, description, .. }| {
        words.is_empty() || words.iter().any(|word| id.contains(word) || description.contains(word))
    });
    if controls.is_empty() {
        eprintln!("error: no control matches; --list shows all controls");
        return ExitCode::from(64);
    }
    if list {
        for SecurityControl { id, file, edit, .. } in &controls {
            let original = &project.sources[file][edit.range.clone()];
            println!("{id} ({})\n  - {original}\n  + {}", file.display(), edit.replacement);
        }
        return ExitCode::SUCCESS;
    }
    let is_success = if check { type_check(&project, &controls) } else { test(&project, &controls) };
    ExitCode::from(u8::from(!is_success))
}

/// Copies all files that git does not ignore, and returns the directory of the copy.
fn copy_project() -> PathBuf {
    let root = repository();
    let listed = Command::new("git").arg("-C").arg(root).args(["ls-files", "-co", "--exclude-standard"]).output();
    let listed = String::from_utf8(listed.expect("git runs").stdout).expect("file names are UTF-8");
    let copy = root.join("target/defences");
    for name in listed.lines() {
        let (from, to) = (root.join(name), copy.join(name));
        let Ok(bytes) = fs::read(&from) else { continue };
        fs::create_dir_all(to.parent().expect("a file has a parent")).expect("the copy is writable");
        // Unchanged files keep their modification time, so cargo does not rebuild them.
        if fs::read(&to).ok() != Some(bytes) {
            fs::copy(&from, &to).expect("the copy is writable");
        }
    }
    // A file that has moved since the last run would duplicate its markers.
    for stale in read_sources(&copy).keys().filter(|file| !root.join(file).exists()) {
        fs::remove_file(copy.join(stale)).expect("the copy is writable");
    }
    copy
}

/// Type-checks the mutants in batches whose edits do not overlap. Returns true if all compile.
fn type_check(project: &Project, controls: &[SecurityControl]) -> bool {
    let mut batches: Vec<Vec<&SecurityControl>> = Vec::new();
    for control in controls {
        let conflicts = |other: &&SecurityControl| other.file == control.file && other.edit.overlaps(&control.edit);
        match batches.iter_mut().find(|batch| !batch.iter().any(conflicts)) {
            Some(batch) => batch.push(control),
            None => batches.push(vec![control]),
        }
    }
    let mut mutant = Mutant { project, files: Sources::new() };
    batches.into_iter().all(|batch| {
        let count = batch.len();
        mutant.write(project.apply_edits(batch));
        let compiles = project.compile("check", &["--all-targets", "--keep-going"]).is_ok();
        println!("batch of {count} mutants: {}", if compiles { "compiles" } else { "DOES NOT COMPILE" });
        compiles
    })
}

/// Returns true if every mutant is detected.
fn test(project: &Project, controls: &[SecurityControl]) -> bool {
    let (mut switched, mut separate): (Vec<&SecurityControl>, Vec<&SecurityControl>) =
        controls.iter().partition(|control| control.edit.is_switchable());
    // Consecutive mutants of one crate rebuild the least.
    separate.sort_by(|left, right| left.file.cmp(&right.file));
    let mut mutant = Mutant { project, files: Sources::new() };
    let is_built = loop {
        mutant.write(add_switches(&project.sources, &switched));
        eprintln!("building {} mutants together; {} need a build of their own", switched.len(), separate.len());
        match project.build(controls) {
            Ok(()) => break true,
            Err(_) if switched.is_empty() => break false,
            Err(errors) => separate.extend(take_suspects(&mut switched, &mutant.files, &errors)),
        }
    };
    let passing = if is_built { passing_tests(project, controls) } else { BTreeSet::new() };
    let has_baseline = |control: &SecurityControl| passing.contains(control.test.as_str());
    let detected = filter_concurrently(&switched, |control| {
        report(control, has_baseline(control).then(|| project.run_test(control, Some(&control.id))))
    });
    let mut detected = detected.len();
    // The other files keep their switches, so that the crates below the mutated one are not rebuilt.
    let with_switches = mutant.files.clone();
    for control in separate {
        let result = has_baseline(control).then(|| {
            let mut files = with_switches.clone();
            files.extend(project.apply_edits(vec![control]));
            mutant.write(files);
            let build = project.build(std::slice::from_ref(control));
            if build.is_ok() { project.run_test(control, None) } else { TestResult::BuildFailed }
        });
        detected += usize::from(report(control, result));
    }
    println!("{detected} of {} mutants detected", controls.len());
    detected == controls.len()
}

/// Runs each test once with every switch off, and returns the names of those that pass.
fn passing_tests<'a>(project: &Project, controls: &'a [SecurityControl]) -> BTreeSet<&'a str> {
    let by_test: BTreeMap<_, _> = controls.iter().map(|control| (&control.test, control)).collect();
    let distinct: Vec<_> = by_test.into_values().collect();
    eprintln!("running {} tests without a mutant", distinct.len());
    let passed = filter_concurrently(&distinct, |control| project.run_test(control, None) == TestResult::Passed);
    passed.into_iter().map(|control| control.test.as_str()).collect()
}

/// Prints the verdict, and returns true if the mutant was detected. `result` is `None` if the mutant did not run.
fn report(control: &SecurityControl, result: Option<TestResult>) -> bool {
    let verdict = match result {
        Some(TestResult::Failed) => "detected",
        Some(TestResult::Passed) => "NOT DETECTED",
        Some(TestResult::BuildFailed) => "THE MUTANT DOES NOT COMPILE",
        Some(TestResult::Missing) => "THE TEST REPORTED NO RESULT",
        None => "THE TEST DOES NOT PASS ON THE ORIGINAL CODE",
    };
    println!("{}: {verdict} ({})", control.id, control.test);
    result == Some(TestResult::Failed)
}

/// Returns the items that satisfy `predicate`, in any order.
fn filter_concurrently<T: Copy + Send + Sync>(items: &[T], predicate: impl Fn(T) -> bool + Sync) -> Vec<T> {
    let next = AtomicUsize::new(0);
    let work = || {
        let queue = std::iter::from_fn(|| items.get(next.fetch_add(1, Ordering::Relaxed)).copied());
        queue.filter(|item| predicate(*item)).collect::<Vec<T>>()
    };
    thread::scope(|scope| {
        let workers = [work; CONCURRENT_TESTS].map(|work| scope.spawn(work));
        workers.into_iter().flat_map(|worker| worker.join().expect("the worker does not panic")).collect()
    })
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TestResult {
    Passed,
    Failed,
    BuildFailed,
    /// The test was ignored, did not start, timed out, or crashed its process.
    Missing,
}

impl TestResult {
    /// Finds the result of exactly this test, because cargo's filter also runs tests with longer names.
    fn parse(output: &str, test: &str) -> TestResult {
        let mut results = output.lines().filter_map(|line| line.strip_prefix("test ")?.split_once(" ... "));
        match results.find(|(path, _)| path.rsplit("::").next() == Some(test)) {
            Some((_, "ok")) => TestResult::Passed,
            Some((_, "FAILED")) => TestResult::Failed,
            _ => TestResult::Missing,
        }
    }
}

/// The source tree to mutate, with the original text of its files.
struct Project {
    root: PathBuf,
    sources: Sources,
}

impl Project {
    /// Returns the files of `controls` with their edits, which must not overlap.
    fn apply_edits(&self, mut controls: Vec<&SecurityControl>) -> Sources {
        // Editing from the end keeps the offsets of the remaining edits valid.
        controls.sort_by_key(|control| Reverse(control.edit.range.start));
        let mut files = Sources::new();
        for SecurityControl { file, edit, .. } in controls {
            edit.apply(files.entry(file.clone()).or_insert_with(|| self.sources[file].clone()));
        }
        files
    }

    fn command(&self, program: &Path) -> Command {
        let mut command = Command::new(program);
        remove_package_variables(&mut command).current_dir(&self.root);
        command
    }

    /// Runs a cargo subcommand and prints its errors. `--workspace` keeps one feature set for all builds.
    fn compile(&self, subcommand: &str, arguments: &[&str]) -> Result<(), Vec<Diagnostic>> {
        let mut cargo = self.command(Path::new("cargo"));
        cargo.args([subcommand, "--workspace", "--quiet", "--message-format=json-diagnostic-short"]).args(arguments);
        let output = cargo.output().expect("cargo runs");
        if output.status.success() {
            return Ok(());
        }
        let errors = parse_errors(&String::from_utf8_lossy(&output.stdout));
        for error in &errors {
            eprint!("{}", error.rendered);
        }
        eprint!("{}", String::from_utf8_lossy(&output.stderr));
        Err(errors)
    }

    /// Builds all that the tests of `controls` need, so that running them compiles nothing.
    fn build(&self, controls: &[SecurityControl]) -> Result<(), Vec<Diagnostic>> {
        // End-to-end tests build the programs themselves, so a compile error there would look like a detection.
        if controls.iter().any(|control| control.test_file.starts_with("tests")) {
            self.compile("build", PROGRAMS)?;
        }
        let targets: BTreeSet<_> = controls.iter().map(|control| test_target(&self.root, &control.test_file)).collect();
        let arguments: Vec<_> = targets.iter().map(String::as_str).chain(["--no-run"]).collect();
        self.compile("test", &arguments)
    }

    /// Runs the test of `control`. `switch` is the id of the mutant to switch on.
    fn run_test(&self, control: &SecurityControl, switch: Option<&str>) -> TestResult {
        let target = test_target(&self.root, &control.test_file);
        // A mutant may lack the check that keeps its test from dialling another host.
        let mut isolated = self.command(&repository().join(".ci/loopback-only"));
        isolated.env(SWITCH_VARIABLE, switch.unwrap_or_default());
        isolated.args(["timeout", "--verbose", "--signal=KILL", TEST_TIMEOUT]);
        isolated.args([
            "cargo",
            "test",
            "--workspace",
            "--no-fail-fast",
            &target,
            "--",
            "--include-ignored",
            &control.test,
        ]);
        let output = isolated.output().expect(".ci/loopback-only runs");
        let result = TestResult::parse(&String::from_utf8_lossy(&output.stdout), &control.test);
        if result == TestResult::Missing {
            eprint!("{}", String::from_utf8_lossy(&output.stderr));
        }
        result
    }
}

/// The cargo option that selects the test program which contains `file`.
fn test_target(root: &Path, file: &Path) -> String {
    let package = file.ancestors().find(|directory| root.join(directory).join("Cargo.toml").exists());
    let package = package.expect("every test is in a package");
    match file.strip_prefix(package.join("tests")).ok().and_then(|path| path.iter().next()) {
        Some(name) => format!("--test={}", name.to_string_lossy().trim_end_matches(".rs")),
        None if root.join(package).join("src/lib.rs").exists() => "--lib".to_owned(),
        None => "--bins".to_owned(),
    }
}

/// Restores the mutated files when dropped.
struct Mutant<'a> {
    project: &'a Project,
    files: Sources,
}

impl Mutant<'_> {
    /// Makes `files` the only mutated files. Leaves unchanged files alone, so that cargo does not rebuild them.
    fn write(&mut self, files: Sources) {
        let names: BTreeSet<_> = self.files.keys().chain(files.keys()).collect();
        for name in names.into_iter().filter(|name| self.files.get(*name) != files.get(*name)) {
            let text = files.get(name).unwrap_or(&self.project.sources[name]);
            fs::write(self.project.root.join(name), text).expect("the source is writable");
        }
        self.files = files;
    }
}

impl Drop for Mutant<'_> {
    fn drop(&mut self) {
        self.write(Sources::new());
    }
}

#[cfg(test)]
mod unit_tests {
    use super::{
        Mutant, Path, Project, Sources, TestResult, filter_concurrently, fs, read_sources, repository, test_target,
    };

    fn sources(files: &[(&str, &str)]) -> Sources {
        files.iter().map(|&(name, text)| (name.into(), text.to_owned())).collect()
    }

    #[test]
    fn mutant_writes_only_changed_files_and_restores_the_originals() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        let project = Project { root: root.to_owned(), sources: sources(&[("a.rs", "a"), ("b.rs", "b")]) };
        let mut mutant = Mutant { project: &project, files: Sources::new() };
        mutant.write(sources(&[("a.rs", "x"), ("b.rs", "y")]));
        fs::remove_file(root.join("a.rs")).unwrap();
        mutant.write(sources(&[("a.rs", "x")]));
        assert_eq!(read_sources(root), sources(&[("b.rs", "b")]));
        drop(mutant);
        assert_eq!(read_sources(root), project.sources);
    }

    #[test]
    fn concurrent_filter_sees_each_item_once() {
        let mut even = filter_concurrently(&[0_u8, 1, 2, 3, 4, 5, 6, 7], |number| number.is_multiple_of(2));
        even.sort_unstable();
        assert_eq!(even, [0, 2, 4, 6]);
    }

    #[test]
    fn only_the_named_test_decides_the_result() {
        let output = "test a::login_twice ... FAILED\ntest a::login ... ok\ntest logout ... ignored\n";
        assert_eq!(TestResult::parse(output, "login"), TestResult::Passed);
        assert_eq!(TestResult::parse(output, "login_twice"), TestResult::Failed);
        assert_eq!(TestResult::parse(output, "logout"), TestResult::Missing);
        assert_eq!(TestResult::parse(output, "twice"), TestResult::Missing);
    }

    #[test]
    fn test_program_is_derived_from_the_path() {
        for (file, target) in [
            ("tests/tests/e2e/a.rs", "--test=e2e"),
            ("node/tests/a.rs", "--test=a"),
            ("node/src/tests/a.rs", "--lib"),
            ("jepsen/src/a.rs", "--bins"),
        ] {
            assert_eq!(test_target(repository(), Path::new(file)), target);
        }
    }
}
