use bytes::{Bytes, BytesMut};
use cfgserver_model::resp::Reply;
use cfgserver_state::sentinel::errors;

use super::*;
use crate::status::Kind;

fn taken(text: &str) -> Result<Option<HttpRequest>, HttpResponse> {
    HttpRequest::take(&mut text.into())
}

#[test]
fn a_request_is_taken_when_it_is_complete_and_the_next_one_stays() {
    let text = "GET /metrics HTTP/1.1\r\nauthorization: basic YTpiOmM=\r\n\r\n";
    for length in 0..text.len() {
        assert_eq!(taken(&text[..length]), Ok(None), "{length}");
    }
    let mut input = BytesMut::from(&*(text.to_owned() + "HEAD / HTTP/1.0\r\n\r\nmore"));
    let first = HttpRequest::take(&mut input).unwrap().unwrap();
    assert_eq!((first.target.as_str(), first.method, first.keep_alive), ("/metrics", Method::Get, true));
    assert_eq!(first.credentials, Credentials::Basic(Bytes::from("a"), Bytes::from("b:c")));
    let second = HttpRequest::take(&mut input).unwrap().unwrap();
    assert_eq!((second.method, second.keep_alive, second.credentials), (Method::Head, false, Credentials::Absent));
    assert_eq!(&input[..], b"more");
}

fn with_headers(headers: &str) -> Result<HttpRequest, HttpResponse> {
    taken(&format!("GET / HTTP/1.1\r\n{headers}\r\n\r\n")).map(Option::unwrap)
}

#[test]
fn only_names_from_dns_can_be_rebound() {
    let is_rebindable = |host| with_headers(&format!("Host: {host}")).unwrap().has_rebindable_host;
    for host in [
        "",
        "localhost",
        "LocalHost:9121",
        "localhost.:8080",
        "localhost:",
        "ui.localhost",
        "127.0.0.1",
        "10.0.0.1:80",
        "[::1]",
        "[::FFFF:127.0.0.1]:9121",
        "[fe80::1%25eth0]:9121",
        "::1",
        "::1:19121",
    ] {
        assert!(!is_rebindable(host), "{host}");
    }
    for host in [
        "other.example",
        "other.example.:9121",
        "intranet",
        "localhost.other.example",
        "notlocalhost",
        "127.0.0.1.other.example",
        "localhost:1@other.example",
        "[other.example]",
        "localhost\r\nHost: other.example",
    ] {
        assert!(is_rebindable(host), "{host}");
    }
    for (request, expected) in [
        ("GET /metrics HTTP/1.0", false),
        ("GET http://localhost/metrics HTTP/1.1\r\nHost: other.example", false),
        ("GET http://other.example/metrics HTTP/1.1\r\nHost: localhost", true),
    ] {
        let request = taken(&format!("{request}\r\n\r\n")).unwrap().unwrap();
        assert_eq!((&*request.target, request.has_rebindable_host), ("/metrics", expected));
    }
}

#[test]
fn every_element_of_a_list_counts_in_every_header() {
    for (headers, expected) in [
        ("Connection: TE, Close", false),
        ("Connection: TE\r\nConnection: close", false),
        ("Connection: keep-alive, closed", true),
    ] {
        assert_eq!(with_headers(headers).unwrap().keep_alive, expected, "{headers}");
    }
    for (headers, expected) in [
        ("Content-Length: 0\r\nContent-Length: 00, 0", true),
        ("Content-Length: 0\r\nContent-Length: 5", false),
        ("Content-Length: 0, 5", false),
        ("Content-Length:", false),
        ("Transfer-Encoding: chunked", false),
    ] {
        assert_eq!(with_headers(headers).is_ok(), expected, "{headers}");
    }
}

#[test]
fn only_basic_authorization_is_for_the_node() {
    for (value, expected) in [
        ("Bearer token", Credentials::Absent),
        ("", Credentials::Absent),
        ("Basic", Credentials::Malformed),
        ("Basic no-base64!", Credentials::Malformed),
        ("Basic YQ==", Credentials::Malformed),
    ] {
        let request = with_headers(&format!("Authorization: {value}")).unwrap();
        assert_eq!(request.credentials, expected, "{value}");
    }
}

#[test]
fn a_path_is_a_request_of_a_client() {
    for (target, words) in [
        ("/metrics?x=1", "CFG METRICS"),
        ("/v1/find/a%2Fb", "CFG STATUS FIND a/b"),
        ("/v1/find/", "CFG STATUS FIND "),
        ("/v1/hosts/10.0.0.1", "CFG STATUS HOST 10.0.0.1"),
        ("/v1/pools/sigma", "CFG STATUS POOL sigma"),
        ("/v1/history/x?before=7&count=2", "CFG HISTORY x before 7 count 2 JSON"),
        ("/v1/changes/pause", "CFG CHANGES JSON pause"),
        ("/v1/find?text=a%2Fb", "CFG STATUS FIND a/b"),
        ("/v1/hosts?host=::1", "CFG STATUS HOST ::1"),
        ("/v1/history?object=..&count=2", "CFG HISTORY .. count 2 JSON"),
        ("/v1/history?since=9&after=7", "CFG HISTORY since 9 after 7 JSON"),
        ("/v1/map", "CFG STATUS MAP "),
        ("/v1/map?since=1-a-7", "CFG STATUS MAP 1-a-7"),
        ("/v1/load", "CFG STATUS LOAD FLEET"),
        ("/v1/load?zone=a%20b", "CFG STATUS LOAD zone a b"),
        ("/v1/groups/no-pool", "CFG STATUS ONLY no-pool"),
        ("/v1/status", "CFG STATUS"),
        ("/v1/status?rows=3", "CFG STATUS ROWS 3"),
        ("/v1/status/a%20b", "CFG STATUS a b"),
        // Browsers and HTTP proxies normalize `..` in a path, so such a name goes in the query.
        ("/v1/status?group=..", "CFG STATUS .."),
    ] {
        let Ok(Route::Command(request, _)) = Route::resolve(target) else {
            panic!("{target}");
        };
        assert_eq!(request.0.join(&b' '), words.as_bytes(), "{target}");
    }
    // The request stays a dry run even if the host is named like an option.
    let Ok(Route::Drain(request)) = Route::resolve("/v1/drain/partly") else { panic!("no drain") };
    assert_eq!(request.0.join(&b' '), b"CFG DRAIN CHECK FOR 1h partly");
    let Ok(Route::Drain(request)) = Route::resolve("/v1/drain?host=h&until-undrain=yes") else { panic!("no drain") };
    assert_eq!(request.0.join(&b' '), b"CFG DRAIN CHECK FOR 1h UNTIL-UNDRAIN h");
    for target in ["/v1/load?colour=red", "/v1/status?rows=all"] {
        assert!(Route::resolve(target).is_err(), "{target}");
    }
    for target in ["", "*", "/live/", "/v2/status", "/v1/history/a/b", "/%zz", "/%"] {
        assert!(Route::resolve(target).is_err(), "{target}");
    }
}

#[test]
fn browsers_get_a_page_whose_files_are_of_one_version() {
    for (accept, expected) in [
        ("text/html,application/xhtml+xml,*/*;q=0.8", true),
        ("text/plain;q=0.5, text/html;q=0.9", true),
        ("text/plain, text/html;q=0.9", false),
        ("text/html;q=0", false),
        ("text/html, text/plain;q=1.0", true),
        ("text/html;q=0.0, */*", false),
        ("*/*", false),
        ("", false),
    ] {
        let request = taken(&format!("GET / HTTP/1.1\r\nAccept: {accept}\r\n\r\n"));
        assert_eq!(request.unwrap().unwrap().prefers_html, expected, "{accept}");
    }
    let page = HttpResponse::page();
    let head = page.head(Method::Get, true);
    for header in [
        "Content-Type: text/html; charset=utf-8",
        "Content-Security-Policy: default-src 'none'; script-src 'self'; ",
        "X-Content-Type-Options: nosniff",
        "Vary: Accept",
    ] {
        assert!(head.contains(&format!("\r\n{header}")), "{head}");
    }
    let body = String::from_utf8(page.into_body().to_vec()).unwrap();
    let paths: Vec<&str> = body.split('"').filter(|text| text.starts_with("page/")).collect();
    assert_eq!(paths.len(), 4, "{body}");
    for path in paths {
        let Ok(Route::File(file)) = Route::resolve(&format!("/{path}")) else {
            panic!("{path}");
        };
        assert!(!file.into_body().is_empty());
        let (folder, name) = path.rsplit_once('/').unwrap();
        for other in [format!("/{folder}/other.js"), format!("/page/00000000/{name}")] {
            assert!(Route::resolve(&other).is_err(), "{other}");
        }
    }
}

#[test]
fn errors_get_the_status_that_clients_of_http_know() {
    for (error, status) in [
        ("NOAUTH Authentication required.", "401"),
        ("WRONGPASS invalid", "401"),
        (errors::PLANNED_WORK_NEEDS_USER, "403"),
        ("NOPERM this user", "403"),
        ("LOADING This node", "503"),
        ("ERR No leader can be reached. Nothing was done", "503"),
        ("ERR No such master with that name", "404"),
        ("ERR No group, pool, user or node is called 'x'", "404"),
        ("ERR No such pool. CFG POOLS lists them", "404"),
        ("ERR No instance has the host name 'x': an IP", "404"),
        ("ERR else", "400"),
    ] {
        let response = HttpResponse::from_reply(Reply::error(error), Format::Json);
        assert!(response.head(Method::Get, true).starts_with(&format!("HTTP/1.1 {status} ")), "{error}");
        assert_eq!(response.into_body(), format!("{{\"error\":\"{error}\"}}"));
    }
}

#[test]
fn programs_get_every_error_as_json() {
    for (target, expected) in
        [("/v1", true), ("/v1/groups", true), ("/v1/status/100%", true), ("/v1x", false), ("/other", false)]
    {
        let body = Route::resolve(target).unwrap_err().into_body();
        assert_eq!(body.starts_with(b"{\"error\":"), expected, "{target}");
    }
    for (path, expected) in [("/v1/status", true), ("/metrics", false)] {
        let response = taken(&format!("POST {path} HTTP/1.1\r\n\r\n")).unwrap_err();
        assert!(response.head(Method::Get, true).contains(" 405 "));
        assert_eq!(response.into_body().starts_with(b"{"), expected, "{path}");
    }
}

#[test]
fn long_responses_are_compressed_for_clients_that_can_read_that() {
    for (accepted, expected) in
        [("gzip, deflate, br", true), ("br;q=1.0, GZIP;q=0.2", true), ("gzip;q=0", false), ("br", false)]
    {
        let request = taken(&format!("GET / HTTP/1.1\r\nAccept-Encoding: {accepted}\r\n\r\n"));
        assert_eq!(request.unwrap().unwrap().accepts_gzip, expected, "{accepted}");
    }
    let plain = HttpResponse::trouble();
    let compressed = plain.clone().compressed();
    assert!(compressed.head(Method::Get, true).contains("\r\nContent-Encoding: gzip\r\n"));
    let (plain, compressed) = (plain.into_body(), compressed.into_body());
    assert!(compressed.len() * 2 < plain.len(), "{} of {}", compressed.len(), plain.len());
    let mut read = Vec::new();
    std::io::Read::read_to_end(&mut flate2::read::GzDecoder::new(&compressed[..]), &mut read).unwrap();
    assert_eq!(read, plain);
    let short = HttpResponse::bad_request("no".to_owned());
    assert_eq!(short.clone().compressed(), short);
}

#[test]
fn the_manual_has_a_row_for_each_alert_and_each_line_of_the_status() {
    let page = String::from_utf8(HttpResponse::trouble().into_body().to_vec()).unwrap();
    assert!(page.contains("<h2 id=\"the-majority-is-gone\">") && page.contains("href=\"#the-majority-is-gone\""));
    assert!(!page.contains(".md"), "the nodes have no other page");
    for kind in Kind::ALL.iter().map(Kind::as_str) {
        assert!(page.contains(&format!(" id=\"{kind}\">")), "docs/operations/troubleshooting.md lacks {kind}");
    }
    let kinds = kinds_in_alert_rules();
    assert!(kinds.len() > 30, "{kinds:?}");
    for kind in kinds {
        assert!(page.contains(&format!(" id=\"{kind}\">")), "docs/operations/troubleshooting.md lacks {kind}");
    }
}

/// Returns the kinds that the rules select or set, with `a-(b|c)` expanded, and without patterns such as `a-.*`.
fn kinds_in_alert_rules() -> Vec<String> {
    let rules = include_str!("../../../../scripts/monitoring/alerts.yml");
    let mut kinds = Vec::new();
    for before in ["\"kind\", \"", "kind=\"", "kind=~\"", "kind!~\""] {
        for pattern in rules.split(before).skip(1).filter_map(|rest| rest.split('"').next()) {
            let mut prefix = "";
            for mut word in pattern.split('|').filter(|word| !word.ends_with(".*")) {
                if let Some(parts) = word.split_once('(') {
                    (prefix, word) = parts;
                }
                kinds.push(format!("{prefix}{}", word.trim_end_matches(')')));
                if word.ends_with(')') {
                    prefix = "";
                }
            }
        }
    }
    kinds
}

#[test]
fn the_manual_and_the_alert_rules_name_only_problems_of_the_table() {
    let manual = include_str!("../../../../docs/operations/troubleshooting.md");
    let problems = manual.split("## Problems and alerts").nth(1).unwrap();
    let rows = problems.split("## Notes").next().unwrap().lines();
    let mut names: Vec<String> =
        rows.filter_map(|row| Some(row.strip_prefix("- `")?.split('`').next()?.to_owned())).collect();
    assert!(names.len() > 30);
    names.extend(kinds_in_alert_rules());
    // `no-leader` is only an alert: the status of such a node has the health `unknown`.
    for kind in names.into_iter().filter(|name| name != "no-leader").map(Kind::from) {
        assert!(Kind::ALL.contains(&kind) && !kind.is_note(), "{kind:?}");
    }
}
