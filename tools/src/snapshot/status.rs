//! `corestone snapshot status`, which describes a backup in the formats of `etcdutl snapshot
//! status`.

use std::path::Path;

use clap::ValueEnum;
use member::restore::SnapshotError;
use member::restore::contents::{self, Summary};
use member::restore::file::BackupFile;

use crate::common::size::human_size;
use crate::common::table::draw_table;

/// An output format.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(super) enum Format {
    Simple,
    Table,
    Json,
    Fields,
}

/// Verifies the backup and returns its description, without a final line break.
pub(super) fn describe(path: &Path, format: Format) -> Result<String, SnapshotError> {
    let backup = BackupFile::open(path, true)?;
    let size_bytes = i64::try_from(backup.reader().size_bytes()).unwrap_or(i64::MAX);
    Ok(render(contents::summary(&backup)?, size_bytes, format))
}

fn render(summary: Summary, size_bytes: i64, format: Format) -> String {
    let Summary { hash, revision, keys, version } = summary;
    let row = vec![
        format!("{hash:x}"),
        revision.to_string(),
        keys.to_string(),
        human_size(size_bytes),
        version.clone(),
    ];
    match format {
        Format::Simple => row.join(", "),
        Format::Table => {
            let columns = ["HASH", "REVISION", "TOTAL KEYS", "TOTAL SIZE", "VERSION"];
            draw_table(&columns, [row])
        }
        Format::Json => format!(
            "{{\"hash\":{hash},\"revision\":{revision},\"totalKey\":{keys},\
             \"totalSize\":{size_bytes},\"version\":{}}}",
            serde_json::Value::from(version)
        ),
        Format::Fields => format!(
            "\"Hash\" : {hash}\n\"Revision\" : {revision}\n\"Keys\" : {keys}\n\
             \"Size\" : {size_bytes}\n\"Version\" : {version}"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_format_is_that_of_etcdutl() {
        let shown = |format| {
            let summary =
                Summary { hash: 0x648b_68a9, revision: 2, keys: 1, version: "3.6.0".into() };
            render(summary, 28_672, format)
        };
        assert_eq!(shown(Format::Simple), "648b68a9, 2, 1, 29 kB, 3.6.0");
        assert_eq!(
            shown(Format::Json),
            r#"{"hash":1686857897,"revision":2,"totalKey":1,"totalSize":28672,"version":"3.6.0"}"#
        );
        assert_eq!(shown(Format::Fields).lines().nth(3), Some(r#""Size" : 28672"#));
        let table = shown(Format::Table);
        let lines: Vec<_> = table.lines().collect();
        assert_eq!(lines[1], "│   HASH   │ REVISION │ TOTAL KEYS │ TOTAL SIZE │ VERSION │");
        assert_eq!(lines[3], "│ 648b68a9 │        2 │          1 │      29 kB │   3.6.0 │");
    }
}
