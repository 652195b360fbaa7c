// Copyright (c) 2026 The dfsd authors
//
// Permission to use, copy, modify, and distribute this software for any
// purpose with or without fee is hereby granted, provided that the above
// copyright notice and this permission notice appear in all copies.
//
// THE SOFTWARE IS PROVIDED "AS IS" AND THE AUTHOR DISCLAIMS ALL WARRANTIES
// WITH REGARD TO THIS SOFTWARE INCLUDING ALL IMPLIED WARRANTIES OF
// MERCHANTABILITY AND FITNESS. IN NO EVENT SHALL THE AUTHOR BE LIABLE FOR
// ANY SPECIAL, DIRECT, INDIRECT, OR CONSEQUENTIAL DAMAGES OR ANY DAMAGES
// WHATSOEVER RESULTING FROM LOSS OF USE, DATA OR PROFITS, WHETHER IN AN
// ACTION OF CONTRACT, NEGLIGENCE OR OTHER TORTIOUS ACTION, ARISING OUT OF
// OR IN CONNECTION WITH THE USE OR PERFORMANCE OF THIS SOFTWARE.

//! The `hook` statement: its options and their checks.

use super::parser::{Location, Parsed, Parser, Rule, many, one};
use super::value::show;
use common::conf::{self, Conf};
use common::hook::{self, Hook, HookCommand, HookEvent, HookRule};
use common::log::reason;
use common::log_warnx;
use common::sys::privilege;
use std::path::{Path, PathBuf};
use std::time::Duration;

#[derive(Default)]
struct Options {
    event: Option<HookEvent>,
    paths: Vec<PathBuf>,
    run: Option<String>,
    user: Option<String>,
    delay: Option<Duration>,
    timeout: Option<Duration>,
    lock: Option<(PathBuf, Location)>,
    follows_dirs: Option<bool>,
}

const OPTIONS: &[Rule<Options>] = &[
    one("delay", |p, options, at| {
        let seconds = p.number("delay", hook::DELAY_RANGE, at)?;
        options.delay = Some(Duration::from_secs(seconds));
        Ok(())
    }),
    one("follow directories", |p, options, _| {
        p.yesno(options.follows_dirs.insert(true))
    }),
    one("lock", |p, options, at| {
        options.lock = Some((p.directory("lock", at)?, at.clone()));
        Ok(())
    }),
    many("on", on),
    one("run", |p, options, at| {
        options.run = Some(p.text("run", conf::PATH_MAX, at)?);
        Ok(())
    }),
    one("timeout", |p, options, at| {
        let seconds = p.number("timeout", hook::TIMEOUT_RANGE, at)?;
        options.timeout = Some(Duration::from_secs(seconds));
        Ok(())
    }),
    one("user", user),
];

/// Parses `on event`, where `change` is followed by a path to watch.  The option may be repeated,
/// but only with the same event.
fn on(p: &mut Parser, options: &mut Options, at: &Location) -> Parsed<()> {
    let word = p.word("an event")?;
    let event = match word.as_str() {
        "alarm" => HookEvent::Alarm,
        "change" => HookEvent::Change,
        "leader" => HookEvent::Leader,
        "quorum" => HookEvent::Quorum,
        _ => {
            return Err(p.error(
                at,
                format!("on {word}: not alarm, change, leader or quorum"),
            ));
        }
    };
    let first = *options.event.get_or_insert(event);
    if first != event {
        let text = format!("on {event}: the hook is already on {first}: write a second hook");
        return Err(p.error(at, text));
    }
    if event == HookEvent::Change {
        let path = p.directory("on change", at)?;
        if options.paths.len() == hook::PATHS_MAX {
            p.error(at, format!("more than {} paths", hook::PATHS_MAX));
        }
        options.paths.push(path);
    }
    Ok(())
}

/// Parses `user name`, the account under which the command runs.  The account must exist.
fn user(p: &mut Parser, options: &mut Options, at: &Location) -> Parsed<()> {
    let name = p.text("user", conf::LABEL_MAX, at)?;
    let cause = match privilege::user(&name) {
        Ok(Some(_)) => {
            options.user = Some(name);
            return Ok(());
        }
        Ok(None) => "no such user".into(),
        Err(e) => reason(&e),
    };
    Err(p.error(at, format!("user {}: {cause}", show(&name))))
}

/// Parses `hook name { options }` and adds it to `hooks`.  A missing option is reported only if the
/// statement had no other error, which may be its cause.
pub fn parse(p: &mut Parser, hooks: &mut Vec<(Hook, Location)>, at: &Location) -> Parsed<()> {
    let before = p.errors.len();
    let name = p.string("a name")?;
    if !conf::is_cluster_name(&name) {
        let rule = "letters, digits, \".\", \"_\" and \"-\"";
        let text = format!("hook name: must be 1 to {} {rule}", conf::LABEL_MAX);
        p.error(at, text);
    }
    let mut options = Options::default();
    p.block("hook", OPTIONS, &mut options)?;
    if p.errors.len() > before {
        return Ok(());
    }
    for (option, is_set) in [
        ("on", options.event.is_some()),
        ("run", options.run.is_some()),
        ("user", options.user.is_some()),
    ] {
        if !is_set {
            p.error(at, format!("hook {name}: no \"{option}\" option"));
        }
    }
    let (Some(event), Some(run), Some(user)) = (options.event, options.run, options.user) else {
        return Ok(());
    };
    if let Some((_, first)) = hooks.iter().find(|(other, _)| other.rule.name == name) {
        let line = first.relative_to(at);
        p.error(at, format!("hook {name} already used at {line}"));
    }
    if hooks.len() == hook::HOOKS_MAX {
        p.error(at, format!("more than {} hooks", hook::HOOKS_MAX));
    }
    if let Some((lock, at)) = &options.lock {
        check_lock(p, hooks, event, lock, at);
    }
    if options.follows_dirs.is_some() && event != HookEvent::Change {
        p.error(at, "follow directories: only for \"on change\"");
    }
    let rule = HookRule {
        name,
        event,
        paths: options.paths,
        delay: options.delay.unwrap_or(hook::DEFAULT_DELAY),
        lock: options.lock.map(|(lock, _)| lock),
        skips_linked_dirs: options.follows_dirs == Some(false),
    };
    let timeout = options.timeout.unwrap_or(hook::DEFAULT_TIMEOUT);
    let command = HookCommand { run, user, timeout };
    hooks.push((Hook { rule, command }, at.clone()));
    Ok(())
}

/// Reports a `lock` option on a hook that is not "on change", because the other events concern each
/// node by itself.  Also reports a lock that another hook uses: one of the two would never run.
fn check_lock(
    p: &mut Parser,
    hooks: &[(Hook, Location)],
    event: HookEvent,
    lock: &Path,
    at: &Location,
) {
    if event != HookEvent::Change {
        p.error(
            at,
            format!("lock: only for \"on change\", not \"on {event}\""),
        );
    }
    let mut rules = hooks.iter().map(|(other, _)| &other.rule);
    if let Some(other) = rules.find(|other| other.lock.as_deref() == Some(lock)) {
        let lock = lock.display();
        let name = &other.name;
        p.error(at, format!("lock {lock} already used by hook {name}"));
    }
}

/// Warns about each program of a hook or service that lies in a mount, where root on any node can
/// replace it.
pub fn warn(conf: &Conf) {
    let is_mounted = |word: &&str| {
        let mut mounts = conf.mounts.iter();
        mounts.any(|mount| Path::new(word).starts_with(&mount.point))
    };
    let warn = |what: &str, name: &str, line: &str, user: &str| {
        for program in programs(line).filter(is_mounted) {
            log_warnx!(
                "warning: {what} {name}: {program} is in a mount, so every node can run \
                 commands here as {user}: use a local copy"
            );
        }
    };
    for Hook { rule, command } in &conf.hooks {
        warn("hook", &rule.name, &command.run, &command.user);
    }
    for service in &conf.services {
        for line in [&service.start, &service.stop]
            .into_iter()
            .chain(&service.check)
        {
            warn("service", &service.name, line, "root");
        }
    }
}

/// Guesses which programs and scripts a command line runs: in each simple command, the first word
/// that is not an assignment, an option, a reserved word or an interpreter.
fn programs(line: &str) -> impl Iterator<Item = &str> {
    const PREFIXES: &str =
        "! . { bash do doas elif else env exec if ksh nice nohup perl python3 sh sudo then while";
    let is_program = |word: &&str| {
        let name = word.rsplit('/').next().unwrap_or_default();
        !word.contains('=') && !word.starts_with('-') && !PREFIXES.split(' ').any(|p| p == name)
    };
    let commands = line.split([';', '&', '|', '(', ')', '`']);
    commands.filter_map(move |command| {
        let words = command.split([' ', '"', '\'']);
        words.filter(|word| !word.is_empty()).find(is_program)
    })
}
