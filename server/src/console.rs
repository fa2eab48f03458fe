//! Embeds the files of the web console, which are in `server/console`, in the binary.

macro_rules! files {
    ($($name:literal),* $(,)?) => {
        &[$(($name, include_bytes!(concat!("../console/", $name)))),*]
    };
}

/// The name and the content of each file.
pub(crate) static FILES: &[(&str, &[u8])] = files!["index.html"];

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_file_is_embedded() {
        let entries = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/console")).unwrap();
        let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        let embedded = FILES.iter().map(|(name, _)| (*name).to_owned());
        assert_eq!(BTreeSet::from_iter(names), BTreeSet::from_iter(embedded));
    }
}
