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

//! One .ok file: a line for each sample, with its name, a tab and its value.

use std::collections::BTreeSet;
use std::fs::{OpenOptions, read_to_string};
use std::io::Write;
use std::path::{Path, PathBuf};

pub struct Samples {
    path: PathBuf,
    stored: Vec<(String, String)>,
    checked: BTreeSet<String>,
    missing: String,
    errors: String,
}

pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

impl Samples {
    pub fn open(file: &str) -> Samples {
        let package = built!("CARGO_MANIFEST_DIR");
        let mut dirs = Path::new(&package).ancestors();
        let dir = dirs.find_map(|top| Some(top.join("regress/golden")).filter(|dir| dir.is_dir()));
        let path = dir.expect("regress/golden").join(file);
        let text = read_to_string(&path).expect(file);
        let lines = text.lines().map(|line| line.split_once('\t').expect(line));
        Samples {
            stored: lines.map(|(k, v)| (k.into(), v.into())).collect(),
            path,
            checked: BTreeSet::new(),
            missing: String::new(),
            errors: String::new(),
        }
    }

    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.stored.iter().map(|(name, _)| name.as_str())
    }

    pub fn check(&mut self, name: &str, got: &str) {
        assert!(self.checked.insert(name.into()), "{name}: duplicate");
        match self.stored.iter().find(|(stored, _)| stored == name) {
            Some((_, want)) if want == got => {}
            Some((_, want)) => self.errors += &format!("{name}:\n  was {want}\n  is  {got}\n"),
            None => self.missing += &format!("{name}\t{got}\n"),
        }
    }

    pub fn check_bytes(&mut self, name: &str, got: &[u8]) {
        self.check(name, &hex(got));
    }

    /// Fails unless the file has exactly the samples that were checked.
    pub fn finish(self) {
        let path = self.path.display();
        let mut errors = self.errors.clone();
        for name in self.names().filter(|name| !self.checked.contains(*name)) {
            errors += &format!("{name}: no longer produced\n");
        }
        if std::env::var("GOLDEN").is_ok_and(|mode| mode == "add") {
            let mut file = OpenOptions::new().append(true).open(&self.path).unwrap();
            file.write_all(self.missing.as_bytes()).unwrap();
        } else if !self.missing.is_empty() {
            errors += &format!("no sample, run with GOLDEN=add:\n{}", self.missing);
        }
        assert!(errors.is_empty(), "{path}:\n{errors}");
    }
}
