//! Reads pending data before timers are evaluated (ELECTION 3).

/// Lets the tasks that read connections process the data that is waiting in the kernel.
///
/// The event loop is the main future of its runtime. After the first `yield_now` the runtime has
/// polled the kernel, but continues with the main future before the tasks that are ready. The
/// second call lets these run.
pub async fn yield_to_readers() {
    for _ in 0..2 {
        tokio::task::yield_now().await;
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::os::unix::net::UnixStream as Std;

    use tokio::io::AsyncReadExt as _;
    use tokio::net::UnixStream;
    use tokio::sync::mpsc;

    use super::*;

    /// The bytes come while the main future is busy.
    #[tokio::test(flavor = "current_thread")]
    async fn tasks_with_pending_data_have_read_it() {
        let (mut writer, stream) = Std::pair().expect("a pair");
        stream.set_nonblocking(true).expect("set");
        let mut stream = UnixStream::from_std(stream).expect("taken");
        let (sender, mut inputs) = mpsc::channel(8);
        let reader = tokio::spawn(async move {
            let mut byte = [0];
            while stream.read_exact(&mut byte).await.is_ok() {
                sender.send(byte[0]).await.expect("somebody listens");
            }
        });
        yield_to_readers().await;
        assert!(inputs.try_recv().is_err(), "it waits");
        for byte in 0..3 {
            writer.write_all(&[byte]).expect("written");
            yield_to_readers().await;
            assert_eq!(inputs.try_recv(), Ok(byte));
        }
        drop(writer);
        reader.await.expect("it ends");
    }
}
