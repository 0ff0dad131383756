//! Which application and program a cluster runs. It sets what the configuration names beside what
//! each guest says of itself, because the operator's machine can check nothing else.
//!
//! A guest chooses the text of its name, so that text is cut and quoted before anybody sees it.

use protocol::application::{UNNAMED, by_name};
use protocol::counters::{RUNS_APPLICATION, RUNS_PROGRAM};
use protocol::messages::Status;
use serde::Serialize;
use shared_registers::cluster::ProgramDigest;
use shared_registers::ids::ServerId;

use crate::health::finding::{self, Finding, group_by, inflect};
use crate::health::warnings::Warning;
use crate::health::{StatusReport, answers, is_verified};

/// A longer name is cut.
const NAME_LETTERS: usize = 64;

/// The rest of the name of the first counter that begins with `prefix`.
fn text_after<'a>(prefix: &str, status: &'a Status) -> Option<&'a str> {
    status.counters.iter().find_map(|(name, _)| name.strip_prefix(prefix))
}

/// The program that a guest says it runs. Only the guests of a cluster that names one tell it.
fn program(status: &Status) -> Option<ProgramDigest> {
    ProgramDigest::from_application(&format!("sha256:{}", text_after(RUNS_PROGRAM, status)?))
}

/// The program that `f + 1` guests report, of which one is correct (J4).
pub(crate) fn agreed_program(reports: &[StatusReport]) -> Option<ProgramDigest> {
    let verified = reports.iter().flatten().filter(|status| is_verified(status));
    let reported: Vec<_> = verified.filter_map(program).collect();
    let votes = |digest: &ProgramDigest| reported.iter().filter(|other| *other == digest).count();
    reported.iter().copied().find(|digest| votes(digest) > reports.len() / 2)
}

/// The application that a guest says it runs, unless it is unverified.
fn name(status: &Status) -> Option<String> {
    // Backticks would mark words to type.
    let is_shown = |letter: &char| !letter.is_control() && *letter != '`';
    let letters = text_after(RUNS_APPLICATION, status)?.chars().filter(is_shown);
    Some(letters.take(NAME_LETTERS).collect())
}

fn is_built_in(name: &str) -> bool {
    name == "coordination" || by_name(name).is_some()
}

fn in_words(name: &str) -> String {
    if name == UNNAMED { name.to_owned() } else { format!("the application {name:?}") }
}

/// One server's part of `status --json`.
#[derive(Serialize)]
pub(crate) struct Application {
    /// The value of `application` in `cluster.toml`.
    configured: String,
    name: Option<String>,
    program: Option<String>,
}

impl Application {
    pub(crate) fn new(configured: &str, report: &StatusReport) -> Application {
        let status = report.as_ref().ok();
        let program = status.and_then(program).map(|digest| digest.to_string());
        Application { configured: configured.to_owned(), name: status.and_then(name), program }
    }
}

/// What a guest says it runs, if it tells.
fn claim(status: &Status) -> Option<String> {
    let name = in_words(&name(status)?);
    Some(match program(status) {
        Some(program) => format!("{name} in the program {}", program.short()),
        None => name,
    })
}

/// One line on what is `configured`, and what the guests say.
pub(crate) fn describe(configured: &str, reports: &[StatusReport]) -> String {
    let named = match ProgramDigest::from_application(configured) {
        Some(program) => format!("the program {program}"),
        None => in_words(configured),
    };
    let mut clauses = vec![format!("{named} is configured")];
    let claims = answers(reports).filter_map(|(id, status)| Some((id, claim(status)?)));
    for alike in group_by(claims, |(_, claim)| claim.clone()) {
        let ids: Vec<_> = alike.iter().map(|(id, _)| *id).collect();
        let what = if alike[0].1 == named { "it" } else { &alike[0].1 };
        clauses.push(inflect("<servers> <reports|report> ", &ids) + what);
    }
    clauses.join(", and ")
}

/// The user's application in a cluster that names no program. It takes `f + 1` servers that report
/// it, or else all that tell a name, as on a server's machine.
pub(super) fn own_application(configured: &str, reports: &[StatusReport]) -> Option<String> {
    if ProgramDigest::from_application(configured).is_some() {
        return None;
    }
    let names = answers(reports).filter_map(|(id, status)| Some((id, name(status)?)));
    let groups = group_by(names, |(_, name)| name.clone());
    let alike = groups.iter().find(|it| it.len() > reports.len() / 2 || groups.len() == 1)?;
    let name = alike[0].1.clone();
    (!is_built_in(&name)).then_some(name)
}

/// A warning about the guests that run something else than they should, by their own word.
pub(crate) fn differences(configured: &str, reports: &[StatusReport]) -> Vec<Warning> {
    let named = ProgramDigest::from_application(configured);
    let own = own_application(configured, reports);
    let expected = own.as_deref().unwrap_or(configured);
    let differs = |status: &Status| match named {
        // Every library that checks its own file against the digest also reports it (J2).
        Some(_) => is_verified(status) && program(status) != named,
        None => name(status).is_some_and(|name| name != expected),
    };
    let what = match (named, &own) {
        (Some(_), _) => "the program that the configuration names",
        (None, None) => "the application that the configuration names",
        (None, Some(_)) => "the application that most servers run",
    };
    let finding = |(id, status): (ServerId, &Status)| {
        let advice = "<it reports|they report> <figure>; compare `application` in cluster.toml \
                      here and there, and check with which program <it is|they are> started";
        let found = Finding::new(id, format!("<servers> <does|do> not report {what}"));
        found.advice(advice).figure(claim(status).unwrap_or("nothing".into()))
    };
    let found: Vec<_> = answers(reports).filter(|(_, it)| differs(it)).map(finding).collect();
    finding::warnings(&found)
}

#[cfg(test)]
mod tests {
    use client::admin::StatusError;

    use super::*;
    use crate::health::walls::tests::reporting;

    const PROGRAM: ProgramDigest = ProgramDigest([0xab; 32]);

    fn running(name: &str, program: Option<ProgramDigest>) -> StatusReport {
        let mut status = reporting(&[(&format!("{RUNS_APPLICATION}{name}"), 1)]);
        status.counters.extend(program.map(|digest| (format!("{RUNS_PROGRAM}{digest}"), 1)));
        Ok(status)
    }

    fn said(warnings: impl IntoIterator<Item = Warning>) -> String {
        warnings.into_iter().map(|warning| warning.to_string()).collect()
    }

    #[test]
    fn a_guest_with_another_program_or_with_none_is_a_finding() {
        let (named, right) = (PROGRAM.to_application(), || running("ledger", Some(PROGRAM)));
        let reports = [right(), Err(StatusError::TimedOut), right()];
        assert_eq!(
            describe(&named, &reports),
            format!(
                "the program {PROGRAM} is configured, and servers 0, 2 report the \
                 application \"ledger\" in the program abababab"
            )
        );
        assert_eq!(said(differences(&named, &reports)), "");

        // The first eight digits are not enough to compare.
        let mut similar = PROGRAM;
        similar.0[31] = 0;
        let reports = [right(), running("ledger", Some(similar)), Ok(reporting(&[]))];
        let found = said(differences(&named, &reports));
        assert!(found.starts_with("servers 1, 2 do not report the program"), "{found}");
        assert!(found.contains("nothing on server 2"), "{found}");
    }

    #[test]
    fn a_users_application_without_a_named_program_is_the_one_that_most_servers_run() {
        let reports = [running("bank", None), running("log", None), running("bank", None)];
        assert!(said(differences("log", &reports)).starts_with("server 1 does not report"));
    }

    #[test]
    fn one_liar_gets_a_finding_about_itself_and_prints_only_quoted_text() {
        let lie = format!("\x1b[2J\n`rm` <a|b> \u{202e}\"{}", "x".repeat(9000));
        let reports = [running("log", None), running(&lie, None), Ok(reporting(&[]))];
        let (line, found) = (describe("log", &reports), said(differences("log", &reports)));
        assert!(line.contains("is configured, and server 0 reports it, and server 1"), "{line}");
        assert!(found.starts_with("server 1 does not report"), "{found}");
        for text in [line, found] {
            assert!(text.contains(r#""[2Jrm <a|b> \u{202e}\"xx"#) && text.len() < 400, "{text}");
        }
    }
}
