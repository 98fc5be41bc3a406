//! Credentials, endpoints and proxies from the environment. A process has one environment, so each case runs
//! [`S3::connect`] in a child process: this test binary again, with an argument that says what to do.

use std::path::PathBuf;

use tempfile::TempDir;
use tokio::process::Command;

use super::emulated::{Emulated, location};
use crate::local::Exchange;
use crate::{Limits, ObjectStore, S3};

/// The test that the child runs.
const CHILD_TEST: &str = "tests::environment::the_endpoint_comes_from_the_environment_unless_one_is_given";

/// The value of the argument `name=value`. The test harness takes it for a filter that matches nothing.
fn argument(name: &str) -> Option<String> {
    std::env::args().find_map(|argument| Some(argument.strip_prefix(name)?.strip_prefix('=')?.to_owned()))
}

/// The child's work: a line for the endpoint and, if an endpoint was given, one for each of two requests. Without one no
/// request is made, because a fault would send it to AWS.
async fn report() -> String {
    let limits = Limits { attempts: 2, ..super::limits() };
    let store = match S3::connect(location(argument("endpoint")), limits, argument("profile").as_deref()).await {
        Ok(store) => store,
        Err(error) => return error.to_string(),
    };
    let mut lines = vec![store.location().endpoint.clone().unwrap_or_else(|| "AWS".to_owned())];
    for _ in argument("endpoint").iter().flat_map(|_| 0..2) {
        lines
            .push(store.head("a").await.map_or_else(|error| error.to_string().replace('\n', " "), |_| "ok".to_owned()));
    }
    lines.join("\n")
}

/// A home directory with an AWS configuration file.
struct Home(TempDir);

impl Home {
    fn new(config: &str) -> Home {
        let home = Home(tempfile::tempdir().unwrap());
        home.write(".aws/config", config);
        home
    }

    fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.0.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, text).unwrap();
        path
    }

    /// The lines of [`report`] from a child with these arguments and only these variables.
    async fn run(&self, arguments: &[&str], variables: &[(&str, &str)]) -> Vec<String> {
        let report = self.write("report", "");
        let mut child = Command::new(std::env::current_exe().unwrap());
        child.args(["--exact", CHILD_TEST, &format!("report={}", report.display())]).args(arguments);
        child.env_clear().env("PATH", std::env::var_os("PATH").unwrap()).env("HOME", self.0.path());
        child.env("AWS_EC2_METADATA_DISABLED", "true").envs(variables.iter().copied());
        let output = child.kill_on_drop(true).output().await.unwrap();
        assert!(output.status.success(), "{output:?}");
        std::fs::read_to_string(report).unwrap().lines().map(str::to_owned).collect()
    }
}

const KEYS: [(&str, &str); 2] = [("AWS_ACCESS_KEY_ID", "from-environment"), ("AWS_SECRET_ACCESS_KEY", "secret")];

/// A bucket, and the argument that names it.
async fn bucket() -> (Emulated, String) {
    let bucket = Emulated::serve(|_| {}).await;
    let argument = format!("endpoint={}", bucket.endpoint());
    (bucket, argument)
}

fn signed_with(key: &str) -> impl Fn(&Exchange) -> bool {
    move |exchange| {
        exchange.headers.get("authorization").is_some_and(|text| text.contains(&format!("Credential={key}/")))
    }
}

#[tokio::test]
async fn the_endpoint_comes_from_the_environment_unless_one_is_given() {
    if let Some(path) = argument("report") {
        return std::fs::write(path, report().await).unwrap();
    }
    let home = Home::new("[profile copy]\nendpoint_url = http://127.0.0.1:3\n");
    let (all, s3) = (("AWS_ENDPOINT_URL", "http://127.0.0.1:1/"), ("AWS_ENDPOINT_URL_S3", "http://127.0.0.1:2"));
    assert_eq!(home.run(&[], &[]).await, ["AWS"]);
    assert_eq!(home.run(&[], &[all]).await, ["http://127.0.0.1:1"]);
    assert_eq!(home.run(&[], &[all, s3]).await, ["http://127.0.0.1:2"]);
    assert_eq!(home.run(&["profile=copy"], &[]).await, ["http://127.0.0.1:3"]);
    assert_eq!(home.run(&[], &[all, ("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS", "true")]).await, ["AWS"]);
    let refused = home.run(&[], &[("AWS_ENDPOINT_URL", "http://user:password@127.0.0.1:1")]).await;
    assert!(refused[0].contains("AWS_ENDPOINT_URL") && !refused[0].contains("password"), "{refused:?}");
    let ((given, endpoint), (other, _)) = (bucket().await, bucket().await);
    let lines = home.run(&[&endpoint], &[KEYS[0], KEYS[1], ("AWS_ENDPOINT_URL_S3", &other.endpoint())]).await;
    assert_eq!(lines, [given.endpoint().as_str(), "ok", "ok"]);
    assert!(other.seen(|_| true).is_empty());
}

#[tokio::test]
async fn a_named_profile_takes_precedence_over_keys_in_the_environment() {
    let (bucket, endpoint) = bucket().await;
    let home = Home::new("[profile copy]\naws_access_key_id = from-profile\naws_secret_access_key = secret\n");
    assert_eq!(home.run(&[&endpoint, "profile=copy"], &KEYS).await[1..], ["ok", "ok"]);
    assert_eq!(bucket.seen(signed_with("from-profile")).len(), 2);
    let missing = home.run(&[&endpoint, "profile=typo"], &KEYS).await;
    assert!(
        missing[1..].iter().all(|line| line.contains("AWS profile \"typo\" provides no credentials")),
        "{missing:?}"
    );
    assert!(bucket.seen(signed_with("from-environment")).is_empty());
}

#[tokio::test]
async fn a_credential_process_is_run_once_for_many_requests() {
    let (bucket, endpoint) = bucket().await;
    let home = Home::new("[default]\ncredential_process = sh $HOME/process\n");
    // They expire sooner than credentials are usually renewed.
    let expiry = aws_smithy_types::DateTime::from(std::time::SystemTime::now() + std::time::Duration::from_secs(240));
    let keys = format!(r#"{{"Version":1,"AccessKeyId":"from-process","SecretAccessKey":"s","Expiration":"{expiry}"}}"#);
    home.write("process", &format!("echo run >> $HOME/runs; echo '{keys}'"));
    assert_eq!(home.run(&[&endpoint], &[]).await[1..], ["ok", "ok"]);
    assert_eq!(bucket.seen(signed_with("from-process")).len(), 2);
    assert_eq!(std::fs::read_to_string(home.0.path().join("runs")).unwrap(), "run\n");
}

#[tokio::test]
async fn every_request_names_the_cause_of_missing_credentials() {
    let (_bucket, endpoint) = bucket().await;
    let cases = [
        ("credential_process = echo the vault is sealed >&2; exit 1", "the vault is sealed"),
        ("role_arn = arn:aws:iam::1:role/r\nsource_profile = absent", "could not find source profile absent"),
        ("aws_access_key_id = key", "aws_secret_access_key"),
    ];
    for (setting, cause) in cases {
        let home = Home::new(&format!("[default]\n{setting}\n"));
        let sts = Emulated::serve(|exchange| exchange.refuse(400, "Unexpected")).await;
        let lines = home.run(&[&endpoint], &[("AWS_ENDPOINT_URL_STS", &sts.endpoint())]).await;
        assert!(lines.len() == 3 && lines[1..].iter().all(|line| line.contains(cause)), "{lines:?}");
    }
}

#[tokio::test]
async fn an_sso_profile_exchanges_its_cached_token_for_credentials() {
    let (bucket, endpoint) = bucket().await;
    let portal = Emulated::serve(|exchange| {
        let keys = r#""accessKeyId":"from-sso","secretAccessKey":"s","sessionToken":"t","expiration":4102444800000"#;
        exchange.reply = Some((200, format!(r#"{{"roleCredentials":{{{keys}}}}}"#)));
    })
    .await;
    let url = portal.endpoint();
    let home = Home::new(&format!(
        "[default]\nsso_session = admin\nsso_account_id = 1\nsso_role_name = backup\n\
         [sso-session admin]\nsso_region = us-east-1\nsso_start_url = {url}\n"
    ));
    // The file is named by the SHA-1 of the session's name.
    let token = r#"{"accessToken":"cached","expiresAt":"2100-01-01T00:00:00Z"}"#;
    home.write(".aws/sso/cache/d033e22ae348aeb5660fc2140aec35850c4da997.json", token);
    let variables =
        [("AWS_ENDPOINT_URL_SSO", url.as_str()), ("AWS_ENDPOINT_URL_SSO_OIDC", &url), ("HTTPS_PROXY", &url)];
    assert_eq!(home.run(&[&endpoint], &variables).await[1..], ["ok", "ok"]);
    assert_eq!(portal.seen(|_| true)[0].headers["x-amz-sso_bearer_token"], "cached");
    assert_eq!(bucket.seen(signed_with("from-sso")).len(), 2);
}

#[tokio::test]
async fn requests_follow_the_proxy_variables() {
    let ((bucket, endpoint), home) = (bucket().await, Home::new(""));
    let proxy = Emulated::serve(|exchange| exchange.refuse(404, "NoSuchKey")).await;
    let url = proxy.endpoint();
    let counts = || (proxy.seen(|_| true).len(), bucket.seen(|_| true).len());
    home.run(&[&endpoint], &[KEYS[0], KEYS[1], ("HTTP_PROXY", &url)]).await;
    assert_eq!(counts(), (2, 0));
    home.run(&[&endpoint], &[KEYS[0], KEYS[1], ("HTTP_PROXY", &url), ("NO_PROXY", "127.0.0.1")]).await;
    assert_eq!(counts(), (2, 2));
    home.run(&[&endpoint.replace("http:", "https:")], &[KEYS[0], KEYS[1], ("HTTPS_PROXY", &url)]).await;
    assert!(!proxy.seen(|exchange| exchange.request.method == "CONNECT").is_empty());
}

#[tokio::test]
async fn the_role_of_a_container_is_not_fetched_through_the_proxy() {
    let ((_bucket, endpoint), home) = (bucket().await, Home::new(""));
    let proxy = Emulated::serve(|exchange| exchange.refuse(404, "NoSuchKey")).await;
    let agent = Emulated::serve(|exchange| {
        let keys =
            r#"{"AccessKeyId":"from-role","SecretAccessKey":"s","Token":"t","Expiration":"2100-01-01T00:00:00Z"}"#;
        exchange.reply = Some((200, keys.to_owned()));
    })
    .await;
    let (proxy_url, agent_url) = (proxy.endpoint(), agent.endpoint());
    home.run(&[&endpoint], &[("HTTP_PROXY", &proxy_url), ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &agent_url)]).await;
    assert_eq!((proxy.seen(signed_with("from-role")).len(), proxy.seen(|_| true).len()), (2, 2));
}
