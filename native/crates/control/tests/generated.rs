//! Generates the TypeScript declarations in `src/data/generated/` from the Rust types.
//!
//! The test fails when a checked-in file is stale. With `SHOAL_GOLDEN=write` it rewrites the file
//! instead; `npm run fix` runs it that way and then formats the result.

use std::any::TypeId;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::path::Path;

use shoal_control::reply::{LocalState, StoreStats};
use shoal_control::{
    ControlError, DataConfig, DryRun, DryRunResult, Event, MethodVisitor, rescue, visit_methods,
};
use shoal_meta::state::{COMMANDS, Command, CommandInfo, OutcomeView};
use ts_rs::{Config, TS, TypeVisitor};

/// Collects declarations into files. A type is declared in the first file that needs it, and later
/// files import it from there.
struct Generator {
    config: Config,
    /// The file that declares each type name, and the Rust type behind the name.
    declared: BTreeMap<String, (&'static str, TypeId)>,
    file: &'static str,
    imports: BTreeMap<&'static str, BTreeSet<String>>,
    /// The declarations of the current file, by name. They are sorted because ts-rs visits
    /// dependencies in an order that changes with every compilation.
    body: BTreeMap<String, String>,
    /// The members of `DataMethods`.
    methods: String,
}

impl Generator {
    fn new() -> Self {
        Self {
            // The protocol keeps every integer below 2^53.
            config: Config::new().with_large_int("number"),
            declared: BTreeMap::new(),
            file: "",
            imports: BTreeMap::new(),
            body: BTreeMap::new(),
            methods: String::new(),
        }
    }

    /// Checks `file` against the declarations that `fill` adds.
    fn check_file(&mut self, file: &'static str, subject: &str, fill: impl FnOnce(&mut Self)) {
        self.file = file;
        fill(self);
        let mut text = format!(
            "// {subject}\n// Generated from Rust by native/crates/control/tests/generated.rs. \
             Do not edit: run `npm run fix`.\n"
        );
        for (from, names) in std::mem::take(&mut self.imports) {
            let names = Vec::from_iter(names).join(", ");
            writeln!(text, "import type {{ {names} }} from './{from}'").unwrap();
        }
        text += &collapse_short_comments(&String::from_iter(
            std::mem::take(&mut self.body).into_values(),
        ));
        check(&format!("src/data/generated/{file}"), &text);
    }

    fn add<T: TS + 'static + ?Sized>(&mut self) {
        TypeVisitor::visit::<T>(self);
    }

    /// Adds the description of each command, because ts-rs drops the comments of enum variants.
    fn document_commands(&mut self) {
        let body = self.body.get_mut("Command").unwrap();
        for command in COMMANDS {
            let member = format!("{{ \"type\": \"{}\",", json_name(command));
            assert!(body.contains(&member), "no {member} in the declaration of Command");
            let documented = format!("{{\n{}{}", ts_rs::format_docs(command.docs), &member[2..]);
            *body = body.replacen(&member, &documented, 1);
        }
    }
}

impl TypeVisitor for Generator {
    fn visit<T: TS + 'static + ?Sized>(&mut self) {
        // Built-in types such as `Vec<T>` have no declaration of their own.
        if T::output_path().is_none() {
            return T::visit_generics(self);
        }
        let name = T::ident(&self.config);
        if let Some(&(file, rust_type)) = self.declared.get(&name) {
            assert_eq!(rust_type, TypeId::of::<T>(), "two Rust types are both named {name}");
            if file != self.file {
                self.imports.entry(file).or_default().insert(name);
            }
            return;
        }
        self.declared.insert(name.clone(), (self.file, TypeId::of::<T>()));
        let docs = T::docs().unwrap_or_default();
        self.body.insert(name, format!("\n{docs}export {}\n", T::decl(&self.config)));
        T::visit_dependencies(self);
    }
}

impl MethodVisitor for Generator {
    fn visit<P: TS + 'static, R: TS + 'static>(&mut self, name: &str, docs: &[&str]) {
        self.add::<P>();
        self.add::<R>();
        let params = P::name(&self.config);
        let result = R::name(&self.config);
        let docs = ts_rs::format_docs(docs);
        writeln!(self.methods, "{docs}'{name}': {{ params: {params}, result: {result} }}").unwrap();
    }
}

/// ts-rs spreads every comment over at least three lines.
fn collapse_short_comments(text: &str) -> String {
    let mut parts = text.split("/**\n *");
    let mut out = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        match part.split_once("\n */") {
            Some((line, rest)) if !line.contains('\n') => write!(out, "/**{line} */{rest}"),
            _ => write!(out, "/**\n *{part}"),
        }
        .unwrap();
    }
    out
}

fn json_name(command: &CommandInfo) -> String {
    let mut name = String::new();
    for letter in command.name.chars() {
        if letter.is_uppercase() && !name.is_empty() {
            name.push('_');
        }
        name.push(letter.to_ascii_lowercase());
    }
    name
}

/// Compares `text` with the file at `path`, ignoring what the TypeScript formatter changes: white
/// space, quotes, separators and the order of imported names.
fn check(path: &str, text: &str) {
    let normalize = |text: &str| {
        let (head, body) = text.split_at(text.find("/**").unwrap_or(0));
        let significant = |letter: &char| !letter.is_whitespace() && !"'\",;|()".contains(*letter);
        let words = head.split(|letter: char| !letter.is_alphanumeric()).map(str::to_owned);
        (words.collect::<BTreeSet<_>>(), body.chars().filter(significant).collect::<String>())
    };
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..").join(path);
    if normalize(&std::fs::read_to_string(&file).unwrap_or_default()) == normalize(text) {
        return;
    }
    let may_write = std::env::var_os("SHOAL_GOLDEN").is_some_and(|value| value == "write");
    assert!(may_write, "{path} is stale: run `npm run fix`");
    std::fs::write(&file, text).unwrap();
}

#[test]
fn typescript_declarations_are_current() {
    let mut generator = Generator::new();
    generator.check_file("state.ts", "The cluster state.", Generator::add::<LocalState>);
    generator.check_file("command.ts", "Cluster commands and their outcomes.", |file| {
        file.add::<Command>();
        file.document_commands();
        file.add::<OutcomeView>();
    });
    generator.check_file("protocol.ts", "Methods and events of the control socket.", |file| {
        visit_methods(file);
        let docs = "/** The parameters and the result of each control method. */";
        let methods = format!("\n{docs}\nexport type DataMethods = {{\n{}}}\n", file.methods);
        file.body.insert("DataMethods".into(), methods);
        // `LocalDisk` names this type in a `#[ts(type)]` override, which hides the dependency.
        file.add::<StoreStats>();
        file.add::<Event>();
        file.add::<ControlError>();
        file.add::<DataConfig>();
        file.add::<DryRun>();
        file.add::<DryRunResult>();
    });
    generator.check_file("rescue.ts", "The requests and the reports of a rescue.", |file| {
        file.add::<rescue::Extraction>();
        file.add::<rescue::Listing>();
        file.add::<rescue::Extracted>();
    });
}
