//! Embeds the files of the web console, which are in `member/console`, in the binary.

macro_rules! files {
    ($($name:literal),* $(,)?) => {
        &[$(($name, include_bytes!(concat!("../../console/", $name)))),*]
    };
}

/// The name and the content of each file.
pub(crate) static FILES: &[(&str, &[u8])] = files![
    "advice.js",
    "bytes.js",
    "changes.js",
    "chart.js",
    "commands.js",
    "comparison.js",
    "confirmation.js",
    "content.js",
    "cores.js",
    "data.css",
    "decoder.js",
    "details.js",
    "dialog.js",
    "diff.js",
    "dom.js",
    "draft.js",
    "editor.js",
    "format.js",
    "gateway.js",
    "health.js",
    "history.js",
    "icicle.js",
    "icon.svg",
    "index.html",
    "intervals.js",
    "keys.js",
    "keyspaces.js",
    "kubernetes.js",
    "layout.css",
    "leases.js",
    "limits.js",
    "links.js",
    "listing.js",
    "load.js",
    "login.js",
    "main.js",
    "members.js",
    "messages.js",
    "metrics.js",
    "monitor.js",
    "notices.js",
    "object.js",
    "overview.js",
    "paged.js",
    "place.js",
    "prefix.js",
    "protobuf.js",
    "rankings.js",
    "rights.js",
    "schema.js",
    "search.js",
    "separators.js",
    "session.js",
    "shards.js",
    "space.js",
    "tasks.js",
    "theme.css",
    "top.js",
    "tree.js",
    "usage.js",
    "users.js",
    "value.js",
    "versions.js",
    "watch.js",
    "widgets.css",
    "widgets.js",
    "writes.js",
];

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_file_is_embedded() {
        let entries = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/console")).unwrap();
        let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        // Only the type checker reads the declarations.
        let names = names.filter(|name| !name.ends_with(".d.ts"));
        let embedded = FILES.iter().map(|(name, _)| (*name).to_owned());
        assert_eq!(BTreeSet::from_iter(names), BTreeSet::from_iter(embedded));
    }
}
