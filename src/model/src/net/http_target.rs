//! The request target of HTTP, for every server in this program.

/// Splits a request target into its authority, if it is a whole URL as sent to proxies, and its
/// path with the query. `*`, the target of `OPTIONS` for the server as a whole, is the root.
pub fn split_http_target(target: &str) -> (Option<&str>, String) {
    let is_http = |scheme: &str| scheme.eq_ignore_ascii_case("http") || scheme.eq_ignore_ascii_case("https");
    let Some((_, rest)) = target.split_once("://").filter(|(scheme, _)| is_http(scheme)) else {
        return (None, if target == "*" { "/" } else { target }.to_owned());
    };
    let (authority, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    (Some(authority), format!("/{}", path.strip_prefix('/').unwrap_or(path)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_has_the_path_that_would_be_sent_alone() {
        for (target, authority, path) in [
            ("/ready?a=b", None, "/ready?a=b"),
            ("/v1/find?text=http://a/b", None, "/v1/find?text=http://a/b"),
            ("*", None, "/"),
            ("http://a:1/ready?a=b", Some("a:1"), "/ready?a=b"),
            ("HTTPS://[::1]", Some("[::1]"), "/"),
            ("http://a?b=/c", Some("a"), "/?b=/c"),
            ("ftp://a/ready", None, "ftp://a/ready"),
        ] {
            assert_eq!(split_http_target(target), (authority, path.to_owned()), "{target}");
        }
    }
}
