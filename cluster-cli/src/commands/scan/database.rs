//! `scan database`: chooses the artifact that holds the advisory database, and shows its state.

use clap::Subcommand;
use domain::Digest;
use domain::units::exact_duration;
use policy::parse_period;
use proto::admin::{ScanDatabase, ScanDatabaseSettings, SetScanDatabaseRequest, ShowScanDatabaseRequest};

use crate::client::omitted;
use crate::output::{Style, units, warn};
use crate::{Client, CommonArgs, Failure, READ, WRITE};

#[derive(Debug, Subcommand)]
pub(crate) enum DatabaseCommand {
    /// Choose the advisory database. Whenever its tag moves, a worker checks it, and all images are rescanned
    #[command(after_help = "\
Examples:
  cluster-cli scan database set tools/trivy-db:2
  cluster-cli scan database set tools/trivy-db:2 --java tools/trivy-java-db:1 --max-age 30d

The database is an artifact in this registry: push it, import it, or name it under a pull-through cache.")]
    Set {
        /// Trivy's advisory database
        #[arg(value_name = "REPOSITORY:TAG")]
        artifact: String,
        /// Trivy's Java index. Without it, scans of images with JAR files are incomplete
        #[arg(long, value_name = "REPOSITORY:TAG")]
        java: Option<String>,
        /// A database that was built longer ago is stale, which raises an alert and stops gated promotions. Default: 7d
        #[arg(long, value_name = "DURATION", value_parser = parse_period)]
        max_age: Option<u64>,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Show the database in use, its age, and who can replace it
    Show(CommonArgs),
    /// Accept a database that was rejected because it lacks advisories of the active one
    Accept {
        /// The rejected database, as `scan database show` names it
        #[arg(value_parser = Digest::parse)]
        digest: Digest,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Stop using a database. Scans wait until another one is set
    Remove(CommonArgs),
}

pub(super) async fn run(command: DatabaseCommand) -> Result<(), Failure> {
    match command {
        DatabaseCommand::Set { artifact, java, max_age, common } => {
            let java = java.unwrap_or_default();
            let settings = Some(ScanDatabaseSettings { artifact, java, max_age_ms: max_age.unwrap_or(0) });
            change(SetScanDatabaseRequest { settings, keep: omitted::settings(), ..Default::default() }, common).await
        }
        DatabaseCommand::Accept { digest, common } => {
            change(SetScanDatabaseRequest { accept: digest.to_string(), ..Default::default() }, common).await
        }
        DatabaseCommand::Show(common) => show(common).await,
        DatabaseCommand::Remove(common) => {
            change(SetScanDatabaseRequest { remove: true, ..Default::default() }, common).await
        }
    }
}

async fn change(request: SetScanDatabaseRequest, common: CommonArgs) -> Result<(), Failure> {
    let response = common.endpoints.call(WRITE, &request, Client::set_scan_database).await?;
    warn(&response.warnings);
    let revision = units::thousands(response.revision);
    common.output.print(&response, |_| match &request.settings {
        Some(settings) => format!("advisory database set to {} at revision {revision}\n", settings.artifact),
        None if request.remove => format!("advisory database removed at revision {revision}\n"),
        None => format!("losses accepted at revision {revision}; a worker checks the database again\n"),
    })
}

async fn show(CommonArgs { endpoints, output }: CommonArgs) -> Result<(), Failure> {
    let response = endpoints.call(READ, &ShowScanDatabaseRequest {}, Client::show_scan_database).await?;
    output.print(&response, |colour| render(response.database.as_ref(), colour))?;
    warn(&response.warnings);
    Ok(())
}

pub(super) fn render(database: Option<&ScanDatabase>, colour: bool) -> String {
    let Some(database) = database else {
        return "no advisory database is set; choose one with `cluster-cli scan database set REPOSITORY:TAG`\n".into();
    };
    let ScanDatabaseSettings { artifact, java, max_age_ms } = database.settings.clone().unwrap_or_default();
    let mut lines = vec![("Database", artifact), ("Java index", java)];
    match database.age_ms {
        Some(age_ms) => {
            let stale = if database.stale { ", stale" } else { "" };
            let age = format!("{} (at most {}){stale}", units::duration_ms(age_ms), exact_duration(max_age_ms));
            lines.push(("In use", format!("{}, generation {}", database.digest, database.generation)));
            lines.push(("Age", if database.stale { Style::Bad.paint(&age, colour) } else { age }));
        }
        None => lines.push(("In use", Style::Warn.paint("none yet", colour))),
    }
    if !database.candidate.is_empty() {
        lines.push(("Next", format!("{}, once a worker has checked it", database.candidate)));
    }
    lines.push(("Rejected", database.rejection.clone()));
    lines.retain(|(_, value)| !value.is_empty());
    lines.iter().map(|(label, value)| format!("{label:<12}{value}\n")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stale_database_shows_its_age_and_why_the_next_one_was_rejected() {
        let settings = ScanDatabaseSettings { artifact: "db:2".into(), java: String::new(), max_age_ms: 86_400_000 };
        let database = ScanDatabase {
            settings: Some(settings),
            age_ms: Some(9 * 86_400_000),
            stale: true,
            rejection: "it is empty".to_owned(),
            ..ScanDatabase::default()
        };
        let text = render(Some(&database), false);
        assert!(text.contains("), stale\n") && text.ends_with("Rejected    it is empty\n"), "{text}");
        assert!(!text.contains("Java") && !text.contains("Next"), "{text}");
    }
}
