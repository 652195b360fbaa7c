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

//! Tests dfsd.conf(5) with `dfsd -nv`.  Each dfsd.conf.N.in must print dfsd.conf.N.ok or fail with
//! dfsd.conf.N.err, and the output must parse back to the same.  The sample configuration and the
//! examples in the manual are tested too.

#![forbid(unsafe_code)]

#[macro_use]
#[path = "../built.rs"]
mod built;

use common::conf::DEFAULTS;
use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

fn root() -> String {
    built!("CARGO_MANIFEST_DIR")
}

/// A temporary directory for one test.
struct Dir(PathBuf);

impl Dir {
    fn new(test: &str) -> Dir {
        let name = format!("config-{test}-{}", std::process::id());
        let dir = Dir(Path::new(&built!("CARGO_TARGET_TMPDIR")).join(name));
        fs::create_dir(&dir.0).expect("mkdir");
        dir
    }

    /// Writes a file with mode 0600.  The mode of the checked-out files depends on the umask.
    fn put(&self, name: &str, bytes: impl AsRef<[u8]>) -> PathBuf {
        let path = self.0.join(name);
        fs::write(&path, bytes).expect("write");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).expect("chmod");
        path
    }

    fn dfsd<S: AsRef<str>>(&self, args: impl IntoIterator<Item = S>) -> Output {
        Command::new(built!("CARGO_BIN_EXE_dfsd"))
            .args(args.into_iter().map(|arg| arg.as_ref().to_string()))
            .current_dir(&self.0)
            .output()
            .expect("run dfsd")
    }
}

impl Drop for Dir {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

fn stdout(output: &Output) -> String {
    String::from_utf8(output.stdout.clone()).expect("stdout")
}

fn stderr(output: &Output) -> String {
    String::from_utf8(output.stderr.clone()).expect("stderr")
}

fn read(path: impl AsRef<Path>) -> String {
    let path = path.as_ref();
    fs::read_to_string(path).unwrap_or_else(|e| panic!("{}: {e}", path.display()))
}

/// Returns the output of -nv for a valid file, after checking that it parses back to the same.
fn prints(dir: &Dir, name: &str, args: &[&str]) -> String {
    let output = dir.dfsd(["-n", "-v", "-f", name].iter().chain(args));
    assert!(output.status.success(), "{name}: {}", stderr(&output));
    let printed = stdout(&output);
    dir.put("printed", &printed);
    let again = dir.dfsd(["-n", "-v", "-f", "printed"]);
    assert_eq!(stdout(&again), printed, "{name}: {}", stderr(&again));
    printed
}

/// Returns the errors for an invalid file.
fn complains(dir: &Dir, name: &str, args: &[&str]) -> String {
    let output = dir.dfsd(["-n", "-v", "-f", name].iter().chain(args));
    assert_eq!(output.status.code(), Some(1), "{name}: {}", stderr(&output));
    assert_eq!(stdout(&output), "", "{name}");
    stderr(&output)
}

/// A valid configuration of three nodes, followed by `lines`.
fn good(lines: &str) -> String {
    let peers: String = (1..=3)
        .map(|i| format!("peer 192.0.2.{i} {{ id {i} }}\n"))
        .collect();
    format!("cluster prod\nnode 1\n{peers}{lines}")
}

#[test]
fn cases() {
    let dir = Dir::new("cases");
    let here = Path::new(&root()).join("regress/config");
    let mut cases = Vec::new();
    for entry in fs::read_dir(&here).expect("readdir") {
        let entry = entry.expect("readdir");
        let name = entry.file_name().into_string().expect("file name");
        if name.ends_with(".in") || name.ends_with(".conf") {
            dir.put(&name, fs::read(entry.path()).expect("read"));
        }
        cases.extend(name.strip_suffix(".in").map(str::to_string));
    }
    assert!(cases.len() > 20);
    for case in cases {
        check_case(&dir, &here.join(&case), &format!("{case}.in"));
    }
}

fn check_case(dir: &Dir, case: &Path, name: &str) {
    let file = |suffix| PathBuf::from(format!("{}.{suffix}", case.display()));
    let text = read(file("in"));
    let args = text.lines().find_map(|l| l.strip_prefix("# args: "));
    let args: Vec<&str> = args.unwrap_or_default().split_whitespace().collect();
    if file("err").exists() {
        assert_eq!(complains(dir, name, &args), read(file("err")), "{name}");
    } else {
        assert_eq!(prints(dir, name, &args), read(file("ok")), "{name}");
    }
}

#[test]
fn shipped_example() {
    let dir = Dir::new("example");
    let text = read(Path::new(&root()).join("etc/examples/dfsd.conf"));
    dir.put("dfsd.conf", &text);
    prints(&dir, "dfsd.conf", &[]);
    // The commented-out statements must work too.
    let is_option = |l: &str| l.starts_with("#\t") || l.starts_with('#') && !l.starts_with("# ");
    let lines = text.lines().map(|l| if is_option(l) { &l[1..] } else { l });
    dir.put("dfsd.conf", lines.collect::<Vec<_>>().join("\n"));
    let printed = prints(&dir, "dfsd.conf", &[]);
    // One of the mounts is that of the service.
    assert_eq!(printed.matches("mount ").count(), 5);
    assert_eq!(printed.matches("service ").count(), 1);
}

/// The lines between .Bd and .Ed, as the reader sees them.
fn man_examples(page: &str) -> Vec<String> {
    let blocks = page.split("\n.Bd ").skip(1);
    let blocks = blocks.filter_map(|b| b.split_once('\n')?.1.split_once("\n.Ed"));
    blocks
        .map(|(text, _)| text.replace("\\&", "").replace("\\e", "\\") + "\n")
        .collect()
}

#[test]
fn man_page_examples() {
    let dir = Dir::new("man");
    let page = read(Path::new(&root()).join("man/dfsd.conf.5"));
    let examples = man_examples(&page);
    assert!(examples.len() >= 3);
    // regress/cluster/hooksnodes.sh runs the script.
    let examples: Vec<_> = examples.iter().filter(|e| !e.starts_with("#!")).collect();
    for (i, example) in examples.iter().enumerate() {
        let name = format!("man.{i}");
        dir.put(&name, example);
        prints(&dir, &name, &["-D", "id=2"]);
    }
    let with_macro = examples.iter().position(|e| e.contains("node $id"));
    let name = format!("man.{}", with_macro.expect("example"));
    assert!(prints(&dir, &name, &["-D", "id=2"]).contains("\nnode 2\n"));
}

/// Returns the word after "The default is" in the manual's entry for `name`.
fn man_default(page: &str, name: &str) -> String {
    let item = page.split("\n.It Ic ").skip(1).find(|item| {
        let rest = item.strip_prefix(name);
        rest.is_some_and(|rest| rest.starts_with([' ', '\n']))
    });
    let item = item.unwrap_or_else(|| panic!("{name} is not in the page"));
    if item.contains("There is no default.") {
        return "none".into();
    }
    let (_, default) = item
        .split_once("The default is")
        .unwrap_or_else(|| panic!("{name}"));
    let words = default
        .split_whitespace()
        .filter(|w| !matches!(*w, ".Cm" | ".Pa" | "."));
    let word = words
        .clone()
        .next()
        .unwrap_or_default()
        .trim_end_matches(['.', ':', ',']);
    word.into()
}

#[test]
fn man_page_defaults() {
    let dir = Dir::new("defaults");
    let page = read(Path::new(&root()).join("man/dfsd.conf.5"));
    dir.put("dfsd.conf", good("mount /mnt/a\n"));
    let printed = prints(&dir, "dfsd.conf", &[]);
    // These defaults depend on the disk.
    assert!(!printed.contains("log limit") && !printed.contains("reserve"));
    for name in ["data", "lock lease", "socket"] {
        let default = man_default(&page, name);
        let line = printed
            .lines()
            .find_map(|l| l.strip_prefix(name)?.strip_prefix(' '));
        assert_eq!(
            line.map(|l| l.trim_matches('"')),
            Some(default.as_str()),
            "{name}"
        );
    }
    for name in [
        "auto",
        "grpid",
        "noatime",
        "nodev",
        "noexec",
        "nosuid",
        "read only",
        "subtree",
        "timeout",
    ] {
        let default = man_default(&page, name);
        let line = printed
            .lines()
            .find_map(|l| l.trim().strip_prefix(name)?.strip_prefix(' '));
        assert_eq!(
            line.map(|l| l.trim_matches('"')),
            Some(default.as_str()),
            "{name}"
        );
    }
    for name in ["cluster", "node", "id", "descr"] {
        assert_eq!(man_default(&page, name), "none", "{name}");
    }
    assert!(page.contains(&format!("The default is port {}.", DEFAULTS.port)));
    assert!(page.contains(&format!(".It Pa {}\n", common::conf::CONF_FILE)));
}

#[test]
fn socket_group() {
    let dir = Dir::new("group");
    for (text, path) in [("", DEFAULTS.socket), ("socket /s\n", "/s")] {
        dir.put("conf", format!("socket group daemon\n{text}"));
        let want = format!("\nsocket \"{path}\"\nsocket group \"daemon\"\n");
        assert!(prints(&dir, "conf", &[]).contains(&want));
    }
    for (rest, error) in [
        ("", "expected a string"),
        ("no-such-group", "no such group"),
        ("daemon\nsocket group daemon", "already set at line 1"),
    ] {
        dir.put("conf", format!("socket group {rest}\n"));
        assert!(complains(&dir, "conf", &[]).contains(error), "{rest}");
    }
    // Earlier releases accept these macros.
    dir.put("conf", "group = a\nsocket_group = b\n");
    assert!(!prints(&dir, "conf", &[]).contains("group"));
}

#[test]
fn configtest_says_ok() {
    let dir = Dir::new("ok");
    dir.put("dfsd.conf", good(""));
    let output = dir.dfsd(["-n", "-f", "dfsd.conf"]);
    assert!(output.status.success());
    assert_eq!(stdout(&output), "");
    assert_eq!(stderr(&output), "configuration OK\n");
}

#[test]
fn verbose_warns() {
    let dir = Dir::new("warns");
    dir.put("dfsd.conf", good("peer 192.0.2.4 { id 4 }\n"));
    let even = "warning: 4 voters tolerate no more failures than 3\n";
    assert!(stderr(&dir.dfsd(["-n", "-v", "-f", "dfsd.conf"])).contains(even));
    assert!(!stderr(&dir.dfsd(["-n", "-f", "dfsd.conf"])).contains("warning"));

    dir.put(
        "dfsd.conf",
        good("peer 127.0.1.1 { id 4 }\npeer 192.0.2.5 { id 5 }\n"),
    );
    let local = "warning: peer 4: other nodes cannot reach 127.0.1.1\n";
    assert!(stderr(&dir.dfsd(["-n", "-v", "-f", "dfsd.conf"])).contains(local));

    dir.put("dfsd.conf", "cluster a\nnode 1\npeer ::1 { id 1 }\n");
    assert!(!stderr(&dir.dfsd(["-n", "-v", "-f", "dfsd.conf"])).contains("warning"));
}

#[test]
fn hook_programs_in_a_mount() {
    let dir = Dir::new("programs");
    for (run, is_mounted) in [
        ("/dfs/x", true),
        ("cd /tmp && A=1 /bin/sh -e '/dfs/x' a", true),
        ("true; . /dfs/x", true),
        ("cp /dfs/x /etc", false),
        ("/dfsx/x", false),
    ] {
        let text = format!("mount /dfs\nhook a {{\non quorum\nuser root\nrun \"{run}\"\n}}\n");
        dir.put("dfsd.conf", text);
        let said = stderr(&dir.dfsd(["-n", "-f", "dfsd.conf"]));
        let has_warned = said.starts_with("warning: hook a: /dfs/x is in a mount");
        assert_eq!(has_warned, is_mounted, "{run}: {said}");
        assert!(said.ends_with("configuration OK\n"), "{run}: {said}");
    }
}

#[test]
fn hook_limits() {
    let dir = Dir::new("hooks");
    let hook =
        |name: &str, run: &str| format!("hook {name} {{\non alarm\nuser root\nrun {run}\n}}\n");
    let hooks = |count| {
        (0..count)
            .map(|i| hook(&format!("h{i}"), "true"))
            .collect::<String>()
    };
    for (most, more, error) in [
        (hooks(32), hooks(33), "161: more than 32 hooks"),
        (
            hook(&"n".repeat(63), "true"),
            hook(&"n".repeat(64), "true"),
            "1: hook name: must be 1 to 63 letters, digits, \".\", \"_\" and \"-\"",
        ),
        (
            hook("a", &"x".repeat(1023)),
            hook("a", &"x".repeat(1024)),
            "4: run: must be 1 to 1023 bytes long",
        ),
    ] {
        dir.put("dfsd.conf", most);
        prints(&dir, "dfsd.conf", &[]);
        dir.put("dfsd.conf", more);
        let errors = complains(&dir, "dfsd.conf", &[]);
        assert_eq!(errors, format!("dfsd.conf:{error}\n"));
    }
}

/// Files from before there were hooks may use their words for anything.
#[test]
fn hook_words_are_not_reserved() {
    let dir = Dir::new("words");
    for word in ["hook", "on", "change", "run", "user", "delay", "quorum"] {
        let unused = format!("{word} = 1\n# a\r{word} b\ncluster {word}\n");
        let used = format!("{word} = {word}\ncluster ${word}\n");
        for text in [unused, used] {
            dir.put("dfsd.conf", text);
            let printed = prints(&dir, "dfsd.conf", &[]);
            assert!(printed.starts_with(&format!("cluster \"{word}\"\n")));
        }
    }
}

#[test]
fn host_names() {
    let dir = Dir::new("hosts");
    dir.put("dfsd.conf", "cluster a\nnode 1\npeer localhost { id 1 }\n");
    let printed = prints(&dir, "dfsd.conf", &[]);
    let first = ["127.0.0.1", "::1"].map(|ip| format!("\npeer {ip} port 7400 {{ id 1 }}\n"));
    assert!(first.iter().any(|line| printed.contains(line)), "{printed}");

    // Too long a label for any resolver to ask for.
    let host = "x".repeat(64) + ".invalid";
    dir.put("dfsd.conf", good(&format!("peer {host} {{ id 4 }}\nfoo\n")));
    let errors = complains(&dir, "dfsd.conf", &[]);
    assert!(
        errors.starts_with(&format!("dfsd.conf:6: peer {host}: ")),
        "{errors}"
    );
    assert!(
        errors.ends_with("\ndfsd.conf:7: unknown statement \"foo\"\n"),
        "{errors}"
    );
}

#[test]
fn unreadable_files() {
    let dir = Dir::new("unreadable");
    let errors = complains(&dir, "none.conf", &[]);
    assert_eq!(errors, "none.conf: No such file or directory\n");
    let errors = complains(&dir, ".", &[]);
    assert_eq!(errors, ".: Is a directory\n");
    dir.put("latin1.conf", b"# \xfc\ncluster \"\xfc\"\nmount /\xfc\n");
    assert_eq!(
        complains(&dir, "latin1.conf", &[]),
        "latin1.conf:2: not UTF-8: convert the file\nlatin1.conf:3: not UTF-8: convert the file\n"
    );
}

/// `text` as various editors and systems save it.
fn saved_forms(text: &str) -> [(&'static str, Vec<u8>); 8] {
    let crlf = text.replace('\n', "\r\n");
    let marked = format!("\u{feff}{crlf}");
    let utf16 = |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect();
    [
        ("CRLF", crlf.clone().into()),
        ("CRLF twice", text.replace('\n', "\r\r\n").into()),
        ("CR", text.replace('\n', "\r").into()),
        ("mixed", text.replacen('\n', "\r\n", 3).into()),
        ("BOM", format!("\u{feff}{text}").into()),
        ("BOM and CRLF", marked.clone().into()),
        ("UTF-16LE", utf16(u16::to_le_bytes)),
        ("UTF-16BE", utf16(u16::to_be_bytes)),
    ]
}

#[test]
fn line_ends_and_byte_order_marks() {
    let dir = Dir::new("saved");
    let text = "# nodes\ndata \\\n /srv/x # big\ninclude more\nmount \"/\u{fc}\" {\n}\n";
    let more = "# more\nreserve 1G\n";
    dir.put("dfsd.conf", text);
    dir.put("more", more);
    let want = prints(&dir, "dfsd.conf", &[]);
    for line in ["data \"/srv/x\"\n", "reserve 1G\n", "mount \"/\u{fc}\" {\n"] {
        assert!(want.contains(line), "{want}");
    }
    for ((form, text), (_, more)) in saved_forms(text).into_iter().zip(saved_forms(more)) {
        dir.put("dfsd.conf", text);
        dir.put("more", more);
        assert_eq!(prints(&dir, "dfsd.conf", &[]), want, "{form}");
    }
    for (form, text) in saved_forms("# a\n\n\nfoo\n") {
        dir.put("bad", text);
        let errors = complains(&dir, "bad", &[]);
        assert_eq!(errors, "bad:4: unknown statement \"foo\"\n", "{form}");
    }
    // Two files joined with cat(1).
    dir.put("dfsd.conf", "\u{feff}data /a\n\u{feff}reserve 1G\n");
    assert!(prints(&dir, "dfsd.conf", &[]).contains("reserve 1G\n"));
}

#[test]
fn a_comment_holds_any_bytes() {
    let dir = Dir::new("comment");
    let bytes: Vec<u8> = (0..=255).filter(|byte| *byte != b'\n').collect();
    let text = [&b"#"[..], &bytes, b"\ndata /a # old\rtext\n"].concat();
    dir.put("dfsd.conf", text);
    assert!(prints(&dir, "dfsd.conf", &[]).contains("data \"/a\"\n"));
}

/// A file with CR line ends that was then edited on Unix.
#[test]
fn a_carriage_return_hides_no_statement() {
    let dir = Dir::new("cr");
    for text in [
        "# a\r# b\rdata /a\rnode 1\n",
        "mount /a { # b\r\tauto no\n}\n",
    ] {
        dir.put("dfsd.conf", text);
        assert_eq!(
            complains(&dir, "dfsd.conf", &[]),
            "dfsd.conf:1: carriage return in a comment hides a statement: use one kind of line end\n"
        );
    }
}

#[test]
fn sizes_and_final_slashes() {
    let dir = Dir::new("typed");
    for (typed, printed) in [
        ("log limit 256MB", "log limit 256M"),
        ("log limit 256 MB", "log limit 256M"),
        ("log limit \"2 GiB\"", "log limit 2G"),
        ("log limit 1G\nlog slow 250", "log slow 250"),
        ("log slow 0", "log slow 0"),
        ("reserve 1.5G", "reserve 1536M"),
        ("reserve 0.25tb", "reserve 256G"),
        ("scrub 8 M from 1 to 2", "scrub 8M from 1 to 2"),
        ("scrub 512 from 1 to 2", "scrub 512 from 1 to 2"),
        ("scrub 512 every 48h", "scrub 512 every 2d"),
        ("scrub 8M from 1 to 2 every 1d", "scrub 8M from 1 to 2"),
        ("data /srv/a/", "data \"/srv/a\""),
        ("mount \"/a//\"", "mount \"/a\" {"),
        ("mount /a { subtree /b/ }", "\tsubtree \"/b\""),
    ] {
        dir.put("dfsd.conf", typed);
        let all = prints(&dir, "dfsd.conf", &[]);
        assert!(all.lines().any(|line| line == printed), "{typed}: {all}");
    }
}

#[test]
fn a_statement_with_an_equals_sign() {
    let dir = Dir::new("equals");
    for (text, name, keyword) in [
        ("data = \"/x\"", "data", "data"),
        ("log_limit=4G", "log_limit", "log limit"),
        ("listen = 192.0.2.1", "listen", "listen on"),
        ("mount = /b", "mount", "mount"),
    ] {
        dir.put("dfsd.conf", text);
        let want = format!(
            "dfsd.conf:1: \"{name} =\" defines a macro that is never used: \
             write \"{keyword}\" without \"=\"\n"
        );
        assert_eq!(complains(&dir, "dfsd.conf", &[]), want);
    }
    // These similar statements are valid.
    for text in [
        "data = /x\ndata $data",
        "data = /x\ndata /x",
        "a = 1\ndata /x",
        "mount = /b\nmount /a\ndata /x",
        "log = /var/log\ndata /x",
    ] {
        dir.put("dfsd.conf", text);
        assert!(prints(&dir, "dfsd.conf", &[]).contains("data \"/x\"\n"));
    }
}

#[test]
fn large_files() {
    let dir = Dir::new("large");
    let path = dir.put("big", "#".repeat(1 << 20));
    prints(&dir, "big", &[]);
    dir.put("dfsd.conf", "include big\n");
    let file = fs::File::options().write(true).open(path).expect("open");
    // The second size is more than could be read into memory.
    for len in [(1 << 20) + 1, 1 << 40] {
        file.set_len(len).expect("truncate");
        assert_eq!(complains(&dir, "big", &[]), "big: larger than 1 MiB\n");
        let errors = complains(&dir, "dfsd.conf", &[]);
        assert_eq!(errors, "dfsd.conf:1: include big: larger than 1 MiB\n");
    }
}

#[test]
fn errors_escape_control_characters() {
    let dir = Dir::new("escape");
    let errors = complains(&dir, "a\u{9b}\u{202e}", &[]);
    assert_eq!(errors, "a\\u{9b}\\u{202e}: No such file or directory\n");
}

#[test]
fn writable_by_others() {
    for mode in [0o600, 0o400, 0o644, 0o660, 0o602, 0o620, 0o666] {
        for name in ["dfsd.conf", "more.conf"] {
            // New files each time: only root can rewrite one with mode 0400.
            let dir = Dir::new("modes");
            let more = dir.put("more.conf", "");
            let main = dir.put("dfsd.conf", good("include \"more.conf\"\n"));
            let changed = if name == "dfsd.conf" { main } else { more };
            fs::set_permissions(changed, fs::Permissions::from_mode(mode)).expect("chmod");
            let output = dir.dfsd(["-n", "-f", "dfsd.conf"]);
            assert_eq!(
                output.status.success(),
                mode & 0o022 == 0,
                "{name} {mode:o}"
            );
            let at = if name == "dfsd.conf" {
                name
            } else {
                "dfsd.conf:6: include more.conf"
            };
            if mode & 0o022 != 0 {
                assert_eq!(stderr(&output), format!("{at}: group or world writable\n"));
            }
        }
    }
}

#[test]
fn config_owned_by_another_user() {
    let dir = Dir::new("owner");
    let path = dir.put("dfsd.conf", good(""));
    if fs::metadata(&path).expect("stat").uid() != 0 {
        println!("SKIPPED: needs root to give a file away");
        return;
    }
    chown(&path, Some(65533), None).expect("chown");
    let errors = complains(&dir, "dfsd.conf", &[]);
    assert_eq!(errors, "dfsd.conf: owner not root\n");
}

/// Truncates a file at each position, and inserts characters there.  dfsd must either accept it, or
/// exit with 1 and errors that name the file.
#[test]
fn damaged_files() {
    let dir = Dir::new("damaged");
    let whole = "m = \"/mnt\"\ncluster \"a\\\"\"\nnode 1 # x\npeer ::1 port 1 {\n\tid 1\n}\nlog \\\n\
                 limit 4G\nmount $m { read only yes }\n";
    let mut damaged: Vec<String> = (0..whole.len()).map(|i| whole[..i].to_string()).collect();
    for with in [
        "{", "}", "=", "\"", "'", "$", "$m", "\\", "\n", "#", "\0", "9", "\u{fc}",
    ] {
        damaged.extend((0..whole.len()).map(|i| format!("{}{with}{}", &whole[..i], &whole[i..])));
    }
    for text in damaged {
        dir.put("dfsd.conf", &text);
        let output = dir.dfsd(["-n", "-f", "dfsd.conf"]);
        let errors = stderr(&output);
        match output.status.code() {
            Some(0) => assert_eq!(errors, "configuration OK\n", "{text:?}"),
            Some(1) => {
                let named = errors.lines().all(|l| l.starts_with("dfsd.conf:"));
                assert!(named && !errors.is_empty(), "{text:?}: {errors}");
            }
            _ => panic!("{text:?}: {:?}: {errors}", output.status),
        }
    }
}
