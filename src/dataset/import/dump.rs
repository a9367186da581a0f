//! `redis-hive import dump`: writes an RDB file with the data of a server that sends no full sync,
//! such as a managed one. It runs in the command, and needs no hive.

use std::io::{self, Write};

use hive_redis::CLIENT_NAME_PREFIX;
use hive_redis::client::{RedisAccess, StreamingError};
use hive_redis::rdb::{ExportEvent, RdbChunk, RdbValidator, export_keys};
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;

use super::StartImport;
use super::connection::{ServerLocator, explain_failure};

/// Writes the file to `output`, and returns a sentence about the result. If the dump breaks off,
/// the file lacks its end, so it cannot be restored by mistake. After evictions it has its end,
/// because it may hold keys that the server has lost.
///
/// # Errors
///
/// Why the file is not complete, as a sentence that says what to do.
pub async fn dump(
    options: &StartImport,
    output: impl Write + Send + 'static,
    report: impl FnMut(ExportEvent),
) -> Result<String, String> {
    let client_name = format!("{CLIENT_NAME_PREFIX}import-dump");
    let server = ServerLocator::new(options, &RedisAccess::none(), client_name)?.resolve().await?;
    let (chunks, receiver) = mpsc::channel(4);
    let writer = spawn_blocking(move || write_file(receiver, output));
    let exported = export_keys(&server, chunks, report).await;
    let written = writer.await.unwrap_or_else(|error| Err(io::Error::other(error)));
    written.map_err(|error| format!("the file cannot be written: {error}"))?;
    let export = exported.map_err(|error| {
        let reason = match error {
            StreamingError::Busy => "it is busy: try again".to_owned(),
            StreamingError::Refused(text) if text.starts_with("NOPERM") => {
                format!("{text}: give the user the rights in docs/operate/migrate.md")
            }
            StreamingError::Refused(text) | StreamingError::Failed(text) => text,
        };
        explain_failure(&server.endpoint, &reason)
    })?;
    let mut text = format!(
        "wrote {} keys of {}, which had {} at the start",
        export.keys, server.endpoint, export.keys_at_start
    );
    if let Some(reason) = export.functions_refusal {
        text += &format!(". The file has no functions, so load them again ({reason})");
    }
    match export.evicted_keys {
        0 => Ok(text),
        evicted => Err(format!(
            "the server evicted {evicted} keys during the dump, which the file may lack. It can be \
             restored: {text}. Before another dump, stop the writers and raise maxmemory there"
        )),
    }
}

/// Blocks until the sender has ended.
fn write_file(mut chunks: mpsc::Receiver<RdbChunk>, mut output: impl Write) -> io::Result<()> {
    let mut validator = RdbValidator::default();
    while let Some(chunk) = chunks.blocking_recv() {
        let RdbChunk::Bytes(bytes) = chunk else {
            output.write_all(&validator.finish().map_err(io::Error::other)?)?;
            break;
        };
        output.write_all(&validator.push(&bytes).map_err(io::Error::other)?)?;
    }
    output.flush()
}
