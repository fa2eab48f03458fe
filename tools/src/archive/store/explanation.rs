//! Turns an error of the S3 library into one line for the operator.
//!
//! Invariant: the line contains no credential. A server's error document may quote the whole
//! request, so only its code and its message are shown, without what looks like a credential.

use std::error::Error;

pub(super) const SECRET_VARIABLES: [&str; 3] =
    ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"];
/// A shorter value is no real credential, and replacing it would garble the text.
const SECRET_SIZE_BYTES_MIN: usize = 6;
const REDACTED: &str = "[redacted]";
const LINE_CHARACTERS_MAX: usize = 2000;

/// Describes an error on one line, with its innermost cause.
pub(super) fn describe(error: &object_store::Error) -> String {
    let causes = std::iter::successors(Some(error as &dyn Error), |error| (*error).source());
    let (mut text, cause) = (error.to_string(), causes.last().map(ToString::to_string));
    if let Some(cause) = cause.filter(|cause| !text.contains(cause)) {
        text = format!("{text}: {cause}");
    }
    let secrets = SECRET_VARIABLES.iter().filter_map(|name| std::env::var(name).ok());
    without_secrets(&text, secrets)
}

/// Whether a described error says that the server's disks or the bucket's quota are used up. The
/// library has the status and the code only as text.
pub(super) fn is_full(line: &str) -> bool {
    ["507 Insufficient Storage", "QuotaExceeded"].iter().any(|sign| line.contains(sign))
}

fn without_secrets(text: &str, secrets: impl Iterator<Item = String>) -> String {
    let (head, document) = text.split_at(text.find('<').unwrap_or(text.len()));
    // A proxy's page has a title instead.
    let elements = ["<Code>", "<Message>", "<title>"].iter().filter_map(|tag| {
        let (content, _) = document.split_once(tag)?.1.split_once('<')?;
        (!content.is_empty()).then(|| without_tokens(&unescaped(content)))
    });
    let text = format!("{head}{}", elements.collect::<Vec<_>>().join(": "));
    let secrets = secrets.filter(|secret| SECRET_SIZE_BYTES_MIN <= secret.len());
    let text = secrets.fold(text, |text, secret| text.replace(&secret, REDACTED));
    text.replace(char::is_control, " ").trim_end().chars().take(LINE_CHARACTERS_MAX).collect()
}

fn unescaped(text: &str) -> String {
    let quotes = [("&quot;", "\""), ("&#34;", "\""), ("&apos;", "'"), ("&#39;", "'")];
    let entities = quotes.into_iter().chain([("&lt;", "<"), ("&gt;", ">"), ("&amp;", "&")]);
    entities.fold(text.to_owned(), |text, (entity, plain)| text.replace(entity, plain))
}

/// A role's credentials are in no variable, so they are recognised by their form: an access key has
/// 20 capitals and digits, and a session token is long.
fn without_tokens(text: &str) -> String {
    let keys = text.split(|it: char| !it.is_ascii_uppercase() && !it.is_ascii_digit());
    let tokens = text.split(|it: char| !it.is_ascii_alphanumeric() && !"+/=-_".contains(it));
    let found = tokens.filter(|it| 100 <= it.len()).chain(keys.filter(|it| 20 <= it.len()));
    found.fold(text.to_owned(), |text, token| text.replace(token, REDACTED))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_document_is_reduced_to_its_code_and_message() {
        let shown = |text: &str| without_secrets(text, ["KEY-1234".to_owned()].into_iter());
        let text = "403 for key KEY-1234: <?xml?>\n<Error><Code>SignatureDoesNotMatch</Code>\
                    <Message>Check &apos;KEY-1234&apos;.</Message>\
                    <CanonicalRequest>x-amz-security-token:abc</CanonicalRequest></Error>";
        let expected = "403 for key [redacted]: SignatureDoesNotMatch: Check '[redacted]'.";
        assert_eq!(shown(text), expected);
        let (key, token) = ("K7".repeat(10), "a/B+".repeat(50));
        let text = format!("400: <Message>{key}/eu and {token} expired</Message>");
        assert_eq!(shown(&text), "400: [redacted]/eu and [redacted] expired");
        assert_eq!(shown("502: <html><title>No upstream</title></html>"), "502: No upstream");
    }
}
