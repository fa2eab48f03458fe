//! A program that uses the packaged `corestone-client` crate. `build.sh` compiles it outside the
//! workspace.

use corestone_client::{Client, Error};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let client = Client::connect(["127.0.0.1"]).await?;
    client.put("greeting", "hello from the crate").await?;
    Ok(())
}
