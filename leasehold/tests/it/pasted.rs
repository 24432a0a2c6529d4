//! Other clients' connection strings, and secrets in malformed ones.

use std::sync::Arc;

use leasehold::{ConnectError, MemoryBackend, Registry, StoreUrl, Watchdog};

#[test]
fn foreign_strings_equal_their_url() {
    for (pasted, url) in [
        (" \"redis://h/1\"\r\n", "redis://h/1"),
        ("“zk://h/app”", "zk://h/app"),
        ("DATABASE_URL='postgres://u:p@h/d?sslmode=require'", "postgres://u:p@h/d?sslmode=require"),
        ("psql 'postgresql://u@h/d'", "postgresql://u@h/d"),
        ("postgresql+psycopg2://u:p%40@h:1/d", "postgres://u:p%40@h:1/d"),
        ("postgresql+asyncpg://u@h/d?ssl=require", "postgres://u@h/d?ssl=require"),
        (
            "jdbc:postgresql://a:1,b:2/d?user=u&password=p+%2F&ssl=true",
            "postgres://a:1,b:2/d?user=u&password=p%20%2F&ssl=true",
        ),
        ("jdbc:postgresql:d?user=u", "postgres://localhost/d?user=u"),
        (
            r"host=a,::1 port=1,2 dbname = d user=u password='p \'@;' sslmode=verify-ca sslcrl=x",
            "postgres://u:p%20%27%40%3B@a:1,[::1]:2/d?sslmode=verify-ca&sslcrl=x",
        ),
        ("password=a;b host=/run/pg user=u", "postgres://u:a%3Bb@%2Frun%2Fpg/"),
        (
            r#"Server=h;Port=1;Database=d;User Id=u;Password="a;""b";Ssl Mode=VerifyFull;Pooling=true;"#,
            "postgres://u:a%3B%22b@h:1/d?sslmode=verify-full",
        ),
        (
            "Host=h:1; Username=u; SSL Mode=Require; Trust Server Certificate=false",
            "postgres://u@h:1/?sslmode=verify-full",
        ),
        ("Host=h;Username=u;SSL=Yes", "postgres://u@h/?sslmode=verify-full"),
        ("h:1,ssl=yes", "rediss://h:1"),
        ("jdbc:mariadb://h:1/d?user=u&useSSL=false", "mysql://h:1/d?user=u&useSSL=false"),
        ("mysql+pymysql://u:p@h/d", "mysql://u:p@h/d"),
        ("pdo-mysql://u:p@h/d", "mysql://u:p@h/d"),
        ("mysqli://u:p@h/d", "mysql://u:p@h/d"),
        ("u:p@(h:1)/d", "mysql://u:p@h:1/d"),
        ("u:p@:/s@tcp(h:1)/d?parseTime=true", "mysql://u:p%40%3A%2Fs@h:1/d?parseTime=true"),
        ("u@unix(/run/my)/d?loc=UTC", "mysql://u@localhost/d?loc=UTC&socket=%2Frun%2Fmy"),
        ("mysql://u:p%40@tcp(h:1)/d", "mysql://u:p%40@h:1/d"),
        ("mysql:host=::1;port=1;dbname=d;charset=utf8mb4;user=u", "mysql://u@[::1]:1/d"),
        ("mysql:unix_socket=/run/my;dbname=d;user=u", "mysql://u@localhost/d?socket=%2Frun%2Fmy"),
        ("mysql:Server=h;Database=d;Uid=u;Pwd=a=b", "mysql://u:a%3Db@h/d"),
        ("Server=h;Database=d;Uid=u;Pwd='a;b';SslMode=Required;", "mysql://u:a%3Bb@h/d?sslmode=Required"),
        ("Server=h;Database=d;Uid=u;SslMode=None", "mysql://u@h/d?sslmode=disable"),
        (
            "Data Source=h;Initial Catalog=d;User ID=u;SslMode=VerifyCA;SslCa=ca.pem;Connect Timeout=5",
            "mysql://u@h/d?sslmode=verify-full&tls_ca=ca.pem&connectTimeout=5s",
        ),
        ("Server=h;Database=d;Uid=u;Pooling=true", "postgres://u@h/d"),
        ("pgsql:host=h;dbname=d;user=u", "postgres://u@h/d"),
        ("h:6380,password=a/b+c=,ssl=True,abortConnect=False", "rediss://:a%2Fb%2Bc%3D@h:6380"),
        ("rediss://h:6380,password=a@b,ssl=True", "rediss://:a%40b@h:6380"),
        ("h,ssl=true,defaultDatabase=2,sslHost=n", "rediss://h:6380/2?tls_server_name=n"),
        ("a:1,b:2,serviceName=main,user=u,password=p", "redis+sentinel://u:p@a:1,b:2/main"),
        ("redis-sentinel://:p@a,b/3?sentinelMasterId=main", "redis+sentinel://:p@a,b/main/3"),
        ("rediss-sentinel://a,b#main", "rediss+sentinel://a,b/main"),
        ("valkeys+cluster://a,b", "rediss+cluster://a,b"),
        ("redis:6379", "redis://redis:6379"),
        ("https://a:2379, https://b:22379/", "etcds://a:2379,b:22379"),
        ("http://10.0.0.1:2379", "etcd://10.0.0.1:2379"),
        ("10.0.0.1:2181,b:2181/app/locks", "zk://10.0.0.1:2181,b:2181/app/locks"),
        ("jdbc:sqlite:/var/100% a.db", "sqlite:/var/100%25%20a.db"),
        ("sqlite+aiosqlite:////var/a.db", "sqlite:///var/a.db"),
        ("sqlite3:db/a.db", "sqlite:db/a.db"),
    ] {
        assert_eq!(StoreUrl::canonical(pasted).as_deref(), Ok(url), "{pasted}");
        assert_eq!(pasted.parse::<StoreUrl>().expect(pasted), url.parse().expect(url));
    }
}

#[test]
fn urls_that_resemble_foreign_strings_keep_their_meaning() {
    for url in [
        "sqlite:2181",
        "sqlite:///a,b/c.db",
        "sqlite:a=b.db",
        "redis://user:1,a=b@h",
        "redis+quorum://a,b,c/0",
        "postgres+quorum://u@a,b,c/d",
        "valkey://h/1",
        "zookeeper://a,b/app,v2",
        "postgres://u:p;q=r@h/d",
        "migrate:?from=sqlite:a.db&to=redis://u@h%3Fpassword_file=f",
    ] {
        assert_eq!(StoreUrl::canonical(url).as_deref(), Ok(url));
        url.parse::<StoreUrl>().expect(url);
    }
}

#[tokio::test]
async fn what_cannot_be_converted_shows_what_to_write() {
    let watchdog = Watchdog::start().expect("threads");
    for (pasted, advice) in [
        ("zk://h1/app,h2/app", "zk://h1:2181,h2:2181/root"),
        ("h1:2181/app,h2:2181/app", "zk://h1:2181,h2:2181/root"),
        ("etcds://h1/app,h2:2379", "etcd://h1:2379,h2:2379/prefix"),
        ("etcd://h1:2379,etcd://h2:2379", "etcd://h1:2379,h2:2379/prefix"),
        ("postgres://u@h1/d,h2/d", "h1:5432,h2:5432/database"),
        ("redis+sentinel://h1/main,h2/main", "redis+sentinel://h1,h2/primary/0"),
        ("redis+quorum://a/0,b/0,c/0", "redis+quorum://h1,h2,h3/0"),
        ("postgres://u@h/d;password=p", "?name=value&name=value"),
        ("redis://h?namespace=n;ssl=true", "?name=value&name=value"),
        ("a:1,b:2", "add a scheme"),
        ("a:1,b:2,password=p", "redis+cluster://"),
        ("h:1,ssl=true,checkCertificateRevocation=true", "option 2"),
        ("rediss://h,ssl=false", "true after rediss://"),
        ("Host=h;Check Certificate Revocation=true", "option 2"),
        ("jdbc:oracle://h/d", "jdbc:postgresql://"),
        ("jdbc:mysql:replication://a,b/d", "mysql://user@host"),
        ("mysql:host=a,b;dbname=d", "one host"),
        ("Server=h;SslMode=Required;CertificateFile=a.pfx", "option 3"),
        ("host=h password='p", "quote values"),
        ("Data Source=a.db", "sqlite:///"),
        ("sqlite+pysqlite:///a.db", "sqlite:relative.db"),
        ("sentinel://a:26379", "redis+sentinel://"),
        ("http://a:2379,https://b:2379", "mix http and https"),
        ("https://h", "etcds://"),
        ("file:./a.db", "sqlite:///"),
    ] {
        let error = leasehold::connect(pasted, &watchdog).await.expect_err(pasted);
        // The advice on lists of hosts is the descriptor's.
        let lacks_feature = matches!(error, ConnectError::FeatureMissing { .. }) && advice.contains("h1");
        assert!(lacks_feature || error.to_string().contains(advice), "{pasted}: {error}");
    }
}

#[tokio::test]
async fn a_containers_url_gets_advice_for_azure_without_its_signature() {
    let pasted = "https://shop.blob.core.invalid/jobs?sp=rwdl&se=2030-01-01T00:00:00Z&spr=https&sv=2024-11-04&sr=c&sig=canary%2B%3D";
    let error = leasehold::connect(pasted, &Watchdog::start().expect("threads")).await.expect_err("no store");
    let shown = format!("{}: {error}", pasted.parse::<StoreUrl>().expect("a URL"));
    assert!(
        shown.contains("az://CONTAINER?account=ACCOUNT&credentials=sas") && !shown.contains("canary"),
        "{shown}"
    );
}

#[tokio::test]
async fn a_registered_scheme_is_not_converted() {
    let factory = |_, context| async move { Ok(Arc::new(MemoryBackend::new(context)) as _) };
    let registry = Registry::builder().register("redis-cluster", factory).build().expect("legal");
    let backend = registry.connect("redis-cluster://h", &Watchdog::start().expect("threads")).await;
    assert_eq!(backend.expect("the factory's").profile().name, "memory");
}

/// Each `{}` is a password.
const TEMPLATES: &[&str] = &[
    "redis://u:{}@h:6379/0",
    "postgres://u:{}@h/db?sslmode=require",
    "zk://u:{}@a,b/root",
    "other://u:{}@h",
    "u:{}@h:5432/db",
    "redis://h?password={}",
    "redis://h?db=1;password={}",
    "rediss://h:6380,password={},ssl=True",
    "etcd://h:2379,password={}",
    "h:6380,password={},ssl=True",
    "postgres://u@h/db;password={}",
    "postgres://u@h/db&password={}",
    "postgres://u@h;password={}",
    "postgres://u@h/db?sslmode=require,password={}",
    "other://h/db;password={}",
    "sqlite:a.db;Password={}",
    "jdbc:postgresql://h/db?user=u&password={}",
    "jdbc:postgresql://h/db;user=u;password={}",
    "host=h user=u password={} dbname=d",
    "host=h user= password={}",
    "Host=h;Username=u;Password={};Database=d",
    "Host=h;Database=d Password={}",
    "Server=h;SslMode=Required;Uid=u;Pwd={};Database=d",
    "mysql:host=h;dbname=d pwd={}",
    "u:{}@tcp(h)/d",
    "mysql://u:{}@tcp(h)/d",
    "redis-sentinel://:{}@a,b/0#main",
    "migrate:?from=redis://u:{}@h&to=memory://b",
    "migrate:?id=0123456789abcdef&from=redis://u:{}@h&to=memory://b",
    "migrate:?id=0123456789abcdef&from=memory://b&to=redis://h?password={}",
    "quorum:?node=redis://u:{}@h&node=memory://b&node=memory://c",
];

/// Passwords are pasted without encoding, so their punctuation splits the string in the wrong places.
#[test]
fn no_piece_of_a_password_is_shown() {
    const PIECES: [&str; 3] = ["canary", "Canary_x", "31337"];
    const PUNCTUATION: [&str; 14] = ["/", "?", "#", "@", ":", "&", "=", ";", ",", " ", "%", "'", "\"", "+"];
    let mut rng = fastrand::Rng::with_seed(33);
    let (mut parsed, mut refused) = (0, 0);
    for _ in 0..20_000 {
        let mut password = PIECES[rng.usize(..3)].to_owned();
        for _ in 0..rng.usize(..4) {
            password.extend([PUNCTUATION[rng.usize(..PUNCTUATION.len())], PIECES[rng.usize(..3)]]);
        }
        let text = TEMPLATES[rng.usize(..TEMPLATES.len())].replace("{}", &password);
        let shown = match text.parse::<StoreUrl>() {
            Ok(url) => {
                parsed += 1;
                // Nested URLs are parsed only if no parameter is unknown.
                let is_nested = |(name, _): &(String, String)| matches!(&**name, "from" | "to" | "node");
                let nested = url.params().iter().filter(|_| url.params().iter().all(is_nested));
                let nested: Vec<_> = nested.map(|(_, inner)| inner.parse::<StoreUrl>()).collect();
                format!("{url} {url:?} {:?} {nested:?}", url.hosts().err())
            }
            Err(error) => {
                refused += 1;
                format!("{error} {error:?}")
            }
        };
        assert!(!shown.contains("anary") && !shown.contains("31337"), "{text} is shown as {shown}");
    }
    assert!(parsed > 2_000 && refused > 2_000, "{parsed} parsed, {refused} refused");
}

#[tokio::test]
async fn connect_errors_show_no_piece_of_a_password() {
    let watchdog = Watchdog::start().expect("threads");
    let file = tempfile::NamedTempFile::new().expect("a file");
    let below_a_file = format!("sqlite:{}/a;key=canary/a.db", file.path().display());
    for text in [
        "canary:x@h",
        "memory://x?password=a&canary=b",
        "memory://x?canary=b@h",
        "memory://x?demand=canary",
        "memory://x?canary=1&canary=2",
        "migrate:?from=canary:x@h&to=memory://b",
        "quorum:?node=memory://a&node=memory://b&node=memory://u:a&canary=b@h",
        &below_a_file,
    ] {
        let error = leasehold::connect(text, &watchdog).await.expect_err(text);
        assert!(!format!("{error} {error:?}").contains("canary"), "{text}: {error}");
    }
}
