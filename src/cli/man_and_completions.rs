//! `redis-hive man` and `redis-hive completions`: manual pages and shell completion scripts,
//! generated from the definition of the command line.

use std::io::Write;

use clap::CommandFactory;
use clap_mangen::Man;

use super::args::{Cli, CompletionsArgs, ManArgs};
use super::error::{CommandError, EXIT_USAGE};
use super::terminal::write_stdout;

const PROGRAM_NAME: &str = "redis-hive";

pub(super) fn print_completions(args: &CompletionsArgs) {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut Cli::command(), PROGRAM_NAME, &mut script);
    // clap_complete encodes the dash in the program name in two different ways, so its bash script
    // completes nothing after a command. Make the two agree.
    let script = String::from_utf8_lossy(&script).replace("redis__subcmd__hive", "redis__hive");
    write_stdout(script);
}

pub(super) fn print_man_page(args: &ManArgs) -> Result<(), CommandError> {
    write_stdout(render_man_page(args.command.as_deref()).map_err(|reason| (EXIT_USAGE, reason))?);
    Ok(())
}

/// Renders the manual page of the program, or of one command, as roff.
fn render_man_page(command: Option<&str>) -> Result<Vec<u8>, String> {
    let mut cli = Cli::command().disable_help_subcommand(true);
    cli.build();
    let page = match command {
        None => cli.clone(),
        Some(name) => {
            let subcommand = cli.find_subcommand(name);
            let subcommand = subcommand
                .ok_or_else(|| format!("'{name}' is no command: see `redis-hive --help`"))?;
            subcommand.clone().version(env!("CARGO_PKG_VERSION"))
        }
    };
    // The examples get a section of their own: roff would otherwise join their lines.
    let examples = page.get_after_help().map(ToString::to_string).unwrap_or_default();
    let has_subcommands = page.has_subcommands();
    let man = Man::new(page);
    let mut roff = Vec::new();
    let result = man.render_title(&mut roff).and_then(|()| {
        man.render_name_section(&mut roff)?;
        man.render_synopsis_section(&mut roff)?;
        man.render_description_section(&mut roff)?;
        man.render_options_section(&mut roff)?;
        if has_subcommands {
            man.render_subcommands_section(&mut roff)?;
        }
        roff.write_all(examples_section(&examples).as_bytes())
    });
    result.map(|()| roff).map_err(|error| error.to_string())
}

/// A roff section that prints `text` line by line.
fn examples_section(text: &str) -> String {
    let mut roff = ".SH EXAMPLES\n.nf\n".to_owned();
    for line in text.lines().filter(|line| *line != "Examples:") {
        // At the start of a line, a dot or a quote would begin a roff command.
        let escape = if line.starts_with(['.', '\'']) { "\\&" } else { "" };
        roff.push_str(&format!("{escape}{}\n", line.replace('\\', "\\e").replace('-', "\\-")));
    }
    roff.push_str(".fi\n");
    roff
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_has_a_page_with_its_examples() {
        let cli = Cli::command();
        let names =
            cli.get_subcommands().filter(|it| !it.is_hide_set()).map(clap::Command::get_name);
        for name in names.map(Some).chain([None]) {
            let page = render_man_page(name).expect("a page");
            let page = String::from_utf8(page).expect("text");
            let title =
                name.map_or(PROGRAM_NAME.to_owned(), |name| format!("{PROGRAM_NAME}-{name}"));
            assert!(page.contains(&format!(".TH {title} 1")), "{title}: {page}");
            assert!(page.contains(".SH EXAMPLES\n.nf\n  redis\\-hive"), "{title}: {page}");
        }
        assert!(render_man_page(Some("nonsense")).is_err());
        assert!(render_man_page(Some("help")).is_err());
    }

    #[test]
    fn no_line_of_an_example_is_a_roff_request() {
        assert_eq!(examples_section("Examples:\n.x \\"), ".SH EXAMPLES\n.nf\n\\&.x \\e\n.fi\n");
    }
}
