//! Holds the responses that take several frames, so that other messages can pass between their frames
//! and the client can cancel the rest.

use std::collections::VecDeque;

/// Encoded responses, oldest first.
#[derive(Debug, Default)]
pub(super) struct LongResponses {
    queue: VecDeque<LongResponse>,
    size_bytes: usize,
}

#[derive(Debug)]
struct LongResponse {
    request_id: u64,
    buffer: Vec<u8>,
    /// Where its next frame begins.
    offset: usize,
}

impl LongResponses {
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.queue.len()
    }

    /// The memory of the responses. Each keeps all of it until its last frame is taken.
    #[inline]
    pub(super) fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    /// Takes the frames of one response from the end of `output`, where they begin at `start`. Only the
    /// shorter of the two parts is copied.
    #[cold]
    pub(super) fn push(&mut self, request_id: u64, output: &mut Vec<u8>, start: usize) {
        let (buffer, offset) = if start < output.len() - start {
            let earlier = output[..start].to_vec();
            (std::mem::replace(output, earlier), start)
        } else {
            (output.split_off(start), 0)
        };
        self.size_bytes += buffer.len();
        self.queue.push_back(LongResponse { request_id, buffer, offset });
    }

    /// Appends the next frame to `output`. All frames of a response but the last have `frame_bytes`.
    #[cold]
    pub(super) fn pop_frame(&mut self, frame_bytes: usize, output: &mut Vec<u8>) {
        let Some(LongResponse { buffer, offset, .. }) = self.queue.front_mut() else { return };
        let end = buffer.len().min(*offset + frame_bytes);
        output.extend_from_slice(&buffer[*offset..end]);
        *offset = end;
        if end == buffer.len() {
            self.size_bytes -= end;
            self.queue.pop_front();
        }
    }

    /// Drops the rest of a response. Returns whether there was any.
    pub(super) fn remove(&mut self, request_id: u64) -> bool {
        let position = self.queue.iter().position(|it| it.request_id == request_id);
        let removed = position.and_then(|position| self.queue.remove(position));
        removed.inspect(|it| self.size_bytes -= it.buffer.len()).is_some()
    }
}
