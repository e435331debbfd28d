//! Mutation testing for the security controls in `tests/defences.txt`: disables each in turn and checks that its test
//! fails. Exits with 1 unless every test passes on the original code and fails on the mutant.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use clap::Parser;
use tests::binaries::{remove_package_variables, repository};
use tests::rotation::Rotation;
use tests::security_controls::{SecurityControl, Sources, load, read_sources};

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
    /// run leaves a control disabled
    #[arg(long)]
    in_place: bool,
    #[command(flatten)]
    rotation: Rotation,
}

fn main() -> ExitCode {
    let Arguments { words, check, list, in_place, rotation } = match Arguments::try_parse() {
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
    let (controls, left_out) = rotation.split(controls);
    if !left_out.is_empty() {
        let total = controls.len() + left_out.len();
        eprintln!("left out by the rotation: {} of {total} security mutants", left_out.len());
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
    batches.into_iter().all(|batch| {
        let count = batch.len();
        let _mutant = project.mutate(batch);
        let compiles = project.compile("check", &["--all-targets", "--keep-going"]);
        println!("batch of {count} mutants: {}", if compiles { "compiles" } else { "DOES NOT COMPILE" });
        compiles
    })
}

/// Returns true if every mutant is detected.
fn test(project: &Project, controls: &[SecurityControl]) -> bool {
    // All baselines run first, so that they share one build.
    let mut baselines = BTreeMap::new();
    for control in controls {
        baselines.entry(&control.test).or_insert_with(|| project.run_test(control));
    }
    let mut detected = 0;
    for control in controls {
        let result = if baselines[&control.test] == TestResult::Passed {
            let _mutant = project.mutate(vec![control]);
            Some(project.run_test(control))
        } else {
            None
        };
        detected += usize::from(result == Some(TestResult::Failed));
        let verdict = match result {
            Some(TestResult::Failed) => "detected",
            Some(TestResult::Passed) => "NOT DETECTED",
            Some(TestResult::BuildFailed) => "THE MUTANT DOES NOT COMPILE",
            Some(TestResult::Missing) => "THE TEST REPORTED NO RESULT",
            None => "THE TEST DOES NOT PASS ON THE ORIGINAL CODE",
        };
        println!("{}: {verdict} ({})", control.id, control.test);
    }
    println!("{detected} of {} mutants detected", controls.len());
    detected == controls.len()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TestResult {
    Passed,
    Failed,
    BuildFailed,
    /// The test was ignored, did not start, or crashed its process.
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
    fn mutate<'a>(&'a self, mut controls: Vec<&'a SecurityControl>) -> Mutant<'a> {
        // Editing from the end keeps the offsets of the remaining edits valid.
        controls.sort_by_key(|control| Reverse(control.edit.range.start));
        let mut mutant = Mutant { project: self, files: Sources::new() };
        for SecurityControl { file, edit, .. } in controls {
            edit.apply(mutant.files.entry(file.clone()).or_insert_with(|| self.sources[file].clone()));
        }
        for (file, text) in &mutant.files {
            fs::write(self.root.join(file), text).expect("the source is writable");
        }
        mutant
    }

    fn command(&self, program: &Path) -> Command {
        let mut command = Command::new(program);
        remove_package_variables(&mut command).current_dir(&self.root);
        command
    }

    /// Runs a cargo subcommand and prints its errors. `--workspace` keeps one feature set for all builds.
    fn compile(&self, subcommand: &str, arguments: &[&str]) -> bool {
        let mut cargo = self.command(Path::new("cargo"));
        cargo.args([subcommand, "--workspace", "--quiet", "--message-format=short"]).args(arguments);
        let output = cargo.output().expect("cargo runs");
        if !output.status.success() {
            eprint!("{}", String::from_utf8_lossy(&output.stderr));
        }
        output.status.success()
    }

    fn run_test(&self, control: &SecurityControl) -> TestResult {
        let target = test_target(&self.root, &control.test_file);
        // End-to-end tests build the programs themselves, so a compile error there would look like a detection.
        let needs_programs = control.test_file.starts_with("tests");
        if (needs_programs && !self.compile("build", &["--bin=longshore-node", "--bin=cluster-cli"]))
            || !self.compile("test", &[&target, "--no-run"])
        {
            return TestResult::BuildFailed;
        }
        // A mutant may lack the check that keeps its test from dialling another host.
        let mut isolated = self.command(&repository().join(".ci/loopback-only"));
        isolated.args(["cargo", "test", "--workspace", "--no-fail-fast", &target, "--", &control.test]);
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

impl Drop for Mutant<'_> {
    fn drop(&mut self) {
        for file in self.files.keys() {
            fs::write(self.project.root.join(file), &self.project.sources[file]).expect("the source is writable");
        }
    }
}

#[cfg(test)]
mod unit_tests {
    use super::{Path, TestResult, repository, test_target};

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
