//! Checks the imports between the top-level modules of a crate, which are the files and folders in its `src`,
//! and likewise between those of the replica.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use regex::Regex;

use super::{FILES, assert_none, regex, text_of};

/// For each module and each module that it imports, one file that does so.
type Imports<'a> = BTreeMap<(&'a str, &'a str), &'a str>;

/// The names that a file takes from its crate's root. The file is `depth` modules below the root.
fn names_from_root(text: &str, depth: usize) -> BTreeSet<String> {
    static COMMENT: LazyLock<Regex> = LazyLock::new(|| regex(r"(?m)^\s*//.*"));
    static PATH: LazyLock<Regex> =
        LazyLock::new(|| regex(r"\b(crate::|(?:super::)+)(\w+|\{[^;]*)"));
    let code = COMMENT.replace_all(text, "");
    let tests_start = code.find("mod tests {").unwrap_or(code.len());
    let reaches_root = |path: &regex::Captures<'_>| {
        let is_in_tests = path.get(0).is_some_and(|whole| tests_start < whole.start());
        let steps_up = path[1].matches("super").count();
        steps_up == 0 || steps_up == depth + usize::from(is_in_tests)
    };
    PATH.captures_iter(&code).filter(reaches_root).flat_map(|path| first_names(&path[2])).collect()
}

/// The first name of each path in a tree such as `{a, b::{c, d}}`.
fn first_names(tree: &str) -> Vec<String> {
    let mut nesting = 0;
    let paths = tree.trim_start_matches('{').split(|character| {
        nesting += i32::from(character == '{') - i32::from(character == '}');
        character == ',' && nesting == 0
    });
    let is_word = |character: &char| character.is_alphanumeric() || *character == '_';
    paths.map(|path| path.trim().chars().take_while(is_word).collect()).collect()
}

fn imports_of(package: &str) -> Imports<'static> {
    imports_below(&format!("{package}/src/"), "lib.rs", |text| text.to_owned())
}

/// The imports among the modules in `folder`. `as_crate` rewrites a file as if `root_file` were a crate's root.
fn imports_below(folder: &str, root_file: &str, as_crate: fn(&str) -> String) -> Imports<'static> {
    let root = text_of(&format!("{folder}{root_file}")).expect("the folder has a root");
    // Each name in the root, with the module that it is or comes from.
    let mut modules = BTreeMap::new();
    for item in
        regex(r"(?m)^(?:pub\S* )?(?:mod |use (?:crate::)?)(\w+)([^;]*);").captures_iter(root)
    {
        let (_, [module, rest]) = item.extract();
        modules.insert(module, module);
        for name in regex(r"\w+").find_iter(rest) {
            modules.entry(name.as_str()).or_insert(module);
        }
    }
    let mut imports = Imports::new();
    for file in FILES.iter() {
        let Some(path) = file.path.strip_prefix(folder) else { continue };
        let path: Vec<_> =
            path.trim_end_matches(".rs").trim_end_matches("/mod").split('/').collect();
        let names = names_from_root(&as_crate(&file.text), path.len());
        let others = names.iter().filter_map(|name| modules.get(name.as_str()).copied());
        for other in others.filter(|other| *other != path[0]) {
            imports.insert((path[0], other), &file.path);
        }
    }
    assert!(!imports.is_empty(), "no import was recognised in {folder}");
    imports
}

/// Keeps only the imports that are in a cycle or between two cycles.
fn cycles(mut imports: Imports<'_>) -> Imports<'_> {
    loop {
        let (importers, imported): (BTreeSet<_>, BTreeSet<_>) = imports.keys().copied().unzip();
        if importers == imported {
            return imports;
        }
        imports.retain(|(from, to), _| imported.contains(from) && importers.contains(to));
    }
}

fn findings(imports: &Imports<'_>, problem: &str) -> Vec<String> {
    let advice = "move the imported item to a module that both may use";
    let finding = |((from, to), file): (&(&str, &str), &&str)| {
        format!("{file}: `{from}` imports `{to}`, {problem}; {advice}")
    };
    imports.iter().map(finding).collect()
}

#[test]
fn the_checks_recognise_their_examples() {
    let text = "use crate::{a, b::{x, y},\n c};\n/// crate::x\nuse super::x;\nsuper::super::d::x();
                mod tests { use super::super::x; use super::super::super::e; }";
    assert_eq!(Vec::from_iter(names_from_root(text, 2)), ["a", "b", "c", "d", "e"]);
    let pairs = [("a", "b"), ("b", "c"), ("c", "b"), ("c", "d")];
    let imports = Imports::from(pairs.map(|pair| (pair, "")));
    assert_eq!(Vec::from_iter(cycles(imports).into_keys()), pairs[1..3]);
}

#[test]
fn modules_form_no_cycle() {
    let check = |package| findings(&cycles(imports_of(package)), "which makes a cycle");
    assert_none(&["member", "tools", "shard"].map(check).concat());
}

#[test]
fn the_modules_of_member_import_in_the_documented_order() {
    let root = text_of("member/src/lib.rs").expect("the crate is a library");
    let place = |module: &str| {
        let place = root.find(&format!("//! - `{module}`"));
        place.unwrap_or_else(|| panic!("add `{module}` to the list in member/src/lib.rs"))
    };
    let mut imports = imports_of("member");
    imports.retain(|(from, to), _| place(from) < place(to));
    assert_none(&findings(&imports, "which member/src/lib.rs lists later"));
}

#[test]
fn at_most_a_tenth_of_the_imports_in_the_replica_run_upward() {
    const FOLDER: &str = "shard/src/replica/";
    let root = text_of("shard/src/replica/mod.rs").expect("the replica has a root");
    let as_crate =
        |text: &str| text.replace("crate::", "outside::").replace("outside::replica::", "crate::");
    let mut imports = imports_below(FOLDER, "mod.rs", as_crate);
    // The root imports every module, and takes names such as `crate::config` from outside.
    imports.retain(|(from, _), _| *from != "mod");
    let place = |module: &str| {
        let place = root.find(&format!("//! - `{module}`"));
        place.unwrap_or_else(|| panic!("add `{module}` to the list in {FOLDER}mod.rs"))
    };
    let count = imports.len();
    imports.retain(|(from, to), _| place(from) < place(to));
    println!("{} of {count} imports run upward", imports.len());
    if count < 10 * imports.len() {
        assert_none(&findings(&imports, "which shard/src/replica/mod.rs lists later"));
    }
}
