//! `put URL NAME KEY TOKEN` stores every byte from 0 to 255 as a fenced value, which the CLI cannot do.
//! Built against the library of the release.

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [url, name, key, token] = &args[..] else { return Err("usage: put URL NAME KEY TOKEN".into()) };
    let client = leasehold::client(url).await?;
    let fenced = client.backend().facets().fenced.ok_or("the store has no fenced values")?;
    let value: Vec<u8> = (0..=255).collect();
    match fenced.put(&name.parse()?, key, &value, token.parse()?).await? {
        leasehold::Fenced::Accepted => Ok(()),
        refused => Err(format!("{refused:?}").into()),
    }
}
