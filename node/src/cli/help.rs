//! The parts of `--help` that clap cannot derive: groups of commands, and examples.

use std::fmt::Write as _;

use clap::Command;

/// Headings of `updraft --help`, each with its commands. A test checks that every command has a heading.
const GROUPS: [(&str, &str); 7] = [
    ("Set up and run", "demo setup init seed peer launch compose config"),
    ("Publish and roll out", "publish channel assign unassign releases retire mirror"),
    ("Monitor and troubleshoot", "status fleet dashboard history events peers doctor notify"),
    ("Install on this machine", "install rollback hold unhold verify fetch gc"),
    ("Control access", "ticket revoke token guests"),
    ("Manage keys and trust", "key recover root targets metadata clock"),
    ("Get help", "man completions"),
];

/// Examples of the most used commands. A line with `## COMMAND` begins a section. A test parses each example.
const EXAMPLES: &str = include_str!("examples.txt");

/// Adds the command groups and the examples to the `--help` text of `program`.
pub(super) fn extend(mut program: Command) -> Command {
    let heading = *program.get_styles().get_header();
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (title, names) in GROUPS {
        // Render the group as a dummy command, so that clap aligns and wraps the list.
        let listed = |name| Some(Command::new(name).about(program.find_subcommand(name)?.get_about()?.clone()));
        let group = Command::new(title).disable_help_subcommand(true).help_template("{subcommands}");
        let list = group.subcommands(names.split(' ').filter_map(listed)).render_help();
        let _ = write!(template, "\n{heading}{title}:{heading:#}\n{}", list.ansi());
    }
    let _ = write!(template, "\n{heading}Options:{heading:#}\n{{options}}{{after-help}}");
    for (name, examples) in EXAMPLES.split("## ").filter_map(|section| section.split_once('\n')) {
        let examples = format!("{heading}Examples:{heading:#}\n{}", examples.trim_end());
        program = program.mut_subcommand(name, |command| command.after_help(examples));
    }
    program.help_template(template)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::description;

    #[test]
    fn every_command_is_in_exactly_one_group() {
        let program = description();
        let mut commands: Vec<&str> = program.get_subcommands().map(Command::get_name).collect();
        let mut grouped: Vec<&str> = GROUPS.iter().flat_map(|(_, names)| names.split(' ')).collect();
        commands.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, commands);
        let help = description().render_help().to_string();
        for name in commands {
            assert_eq!(help.matches(&format!("\n  {name} ")).count(), 1, "{name}: {help}");
        }
    }

    #[test]
    fn every_example_in_the_help_is_a_valid_command_line() {
        let mut with_examples = 0;
        for command in description().get_subcommands() {
            let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            let examples: Vec<&str> = help.lines().filter(|line| line.starts_with("  updraft ")).collect();
            with_examples += usize::from(!examples.is_empty());
            for example in examples {
                let words = example.split_whitespace().take_while(|word| *word != ">");
                let matches = description().try_get_matches_from(words).unwrap_or_else(|error| panic!("{error}"));
                assert_eq!(matches.subcommand_name(), Some(command.get_name()), "{example}");
            }
        }
        assert!(with_examples >= 10, "{with_examples} commands have examples");
    }
}
