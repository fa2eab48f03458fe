//! Recovers the write-ahead log (WAL) at startup and decides where it ends. The log is a chain of
//! *frames* (checksummed batches of records) in a sequence of *segment* files.
//!
//! An unreadable frame is either corrupt or torn by a crash. Even a torn frame can be followed by
//! valid frames, because any subset of the unsynced sectors can survive a power cut. Each frame
//! therefore records how far the log had been synced when the frame was written:
//! - An unreadable frame is corrupt if a later frame shows that it had been synced. Recovery
//!   reports a gap and continues after the gap.
//! - Otherwise the frame is torn, and the log ends there. Nothing from there on was acknowledged.
//!
//! Invariants:
//! - Frames that one recovery discarded are never accepted by a later recovery, even if they look
//!   valid. To ensure this, each segment records where the log ends in the previous segment.
//!
//! Source: `docs/format/wal.md` and `docs/design/repair.md`.

use super::assembly::{Assembly, ChainEnd};
use super::frame::{FLAG_SEGMENT_HEAD, FrameHeader};
use super::position::{RunNumber, SegmentFile, SegmentId, WalPosition};
use super::recovered::{Gap, RecoverError, Recovered};
use super::scan::{Frame, Scanner};
use super::source::SegmentSource;

/// Reads a whole WAL. It writes nothing, so repeating it gives the same result.
pub fn recover<S: SegmentSource>(source: &S) -> Result<Recovered, RecoverError> {
    recover_with(source, Assembly::default())
}

/// Like [`recover`], but also returns the entries that a checkpoint covers, as far as the remaining
/// segments hold them. This is for inspecting a log, not for continuing it.
pub fn recover_history<S: SegmentSource>(source: &S) -> Result<Recovered, RecoverError> {
    recover_with(source, Assembly::with_history())
}

fn recover_with<S: SegmentSource>(
    source: &S,
    assembly: Assembly,
) -> Result<Recovered, RecoverError> {
    let (scanner, heads) = Scanner::open(source)?;
    let has_head = heads[0].has_flag(FLAG_SEGMENT_HEAD);
    let segments = match has_head {
        true => find_chain_segments(&scanner.files, &heads),
        // The walk reports the lost segment head as a gap.
        false => vec![ChainSegment { segment: heads[0].position().segment(), content_end: None }],
    };
    let first = WalPosition::new(segments[0].segment, 0);
    let end = ChainEnd { position: first, chain: 0, run: RunNumber(0) };
    let mut walk = Walk {
        scanner,
        segments,
        current: 0,
        position: first,
        is_linked: false,
        end,
        survey: None,
        gaps: Vec::new(),
        assembly,
    };
    let has_torn_tail = walk.follow()?;
    if !has_head && walk.assembly.groups.is_empty() {
        // Such a log must not be mistaken for that of a member that never had a group.
        return Err(RecoverError::NoFrames);
    }
    Ok(walk.finish(has_torn_tail))
}

/// A segment of the chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ChainSegment {
    segment: SegmentId,
    /// The end of this segment's valid frames, according to the next segment's head.
    content_end: Option<WalPosition>,
}

/// Finds the segments of the chain, oldest first, by following each head's link to the frame before
/// it.
fn find_chain_segments(files: &[SegmentFile], heads: &[FrameHeader]) -> Vec<ChainSegment> {
    let mut segments = Vec::new();
    let mut slot = heads.len() - 1;
    let mut content_end = None;
    loop {
        let head = &heads[slot];
        let segment = head.position().segment();
        segments.push(ChainSegment { segment, content_end });
        let before = head.previous_end();
        // A head whose predecessor is not before it is invalid and ends the chain.
        if head.position() <= before {
            break;
        }
        let older = heads[..slot].partition_point(|head| head.position() < before);
        let has_head = 0 < older && heads[older - 1].position().segment() == before.segment();
        // A segment without a head is corrupt, unless it is older than all others and was released.
        let has_file = files.iter().any(|file| file.id == before.segment());
        if !has_head && (has_file || 0 < older) {
            segments.push(ChainSegment { segment: before.segment(), content_end: Some(before) });
        }
        if older == 0 {
            break;
        }
        slot = older - 1;
        content_end = has_head.then_some(before);
    }
    segments.reverse();
    segments
}

struct Walk<'a, S> {
    scanner: Scanner<'a, S>,
    segments: Vec<ChainSegment>,
    /// The index of the segment that contains `position`.
    current: usize,
    position: WalPosition,
    /// Whether the frame before `position` is known, so that the next one must repeat its checksum.
    is_linked: bool,
    end: ChainEnd,
    /// All headers from the first break on, collected once.
    survey: Option<Survey>,
    gaps: Vec<Gap>,
    assembly: Assembly,
}

impl<S: SegmentSource> Walk<'_, S> {
    /// Follows the chain to its end. Returns whether a torn tail comes after it.
    fn follow(&mut self) -> Result<bool, RecoverError> {
        loop {
            if self.segments[self.current].content_end == Some(self.position)
                && self.current + 1 < self.segments.len()
            {
                self.go_to_segment(self.current + 1);
            }
            let header = self.scanner.header_at(self.position);
            let header = header.filter(|header| self.belongs(header));
            let frame = header.map(|header| self.scanner.frame(header));
            match frame {
                Some(frame) if frame.is_intact() => self.accept(&frame)?,
                _ => {
                    if !self.cross_break(frame)? {
                        let survey = self.survey.as_ref().expect("cross_break made the survey");
                        let is_there = survey.at(self.position).is_some();
                        return Ok(is_there || survey.next_after(self.position).is_some());
                    }
                }
            }
        }
    }

    /// Whether a header found at the current position continues the chain.
    fn belongs(&self, header: &FrameHeader) -> bool {
        assert!(header.position() == self.position);
        let is_next = header.previous_checksum() == self.end.chain
            && header.previous_end() == self.end.position;
        self.end.run <= header.run() && (is_next || !self.is_linked)
    }

    /// Applies an intact frame and advances past it.
    fn accept(&mut self, frame: &Frame) -> Result<(), RecoverError> {
        self.assembly.on_frame(frame)?;
        self.advance_past(frame);
        Ok(())
    }

    fn advance_past(&mut self, frame: &Frame) {
        self.position = frame.end();
        self.is_linked = true;
        self.end = ChainEnd {
            position: self.position,
            chain: frame.header.chain(),
            run: frame.header.run(),
        };
    }

    fn go_to_segment(&mut self, index: usize) {
        self.current = index;
        self.position = WalPosition::new(self.segments[index].segment, 0);
    }

    /// Handles a frame at the current position that is not intact. Advances past it if its trailing
    /// copies recover it or if it was synced. Returns false if the log ends here.
    fn cross_break(&mut self, frame: Option<Frame>) -> Result<bool, RecoverError> {
        if self.survey.is_none() {
            self.survey = Some(Survey::new(self.scanner.survey(self.position)));
        }
        let frame = match frame {
            Some(frame) => Some(frame),
            None => self.frame_by_tail(),
        };
        if let Some(frame) = &frame
            && frame.is_intact()
        {
            self.accept(frame)?;
            return Ok(true);
        }
        let survey = self.survey.as_ref().expect("cross_break made the survey");
        if survey.synced_after(self.position) <= self.position {
            return Ok(false);
        }
        let from = self.position;
        let has_directory = match &frame {
            Some(frame) => {
                let has_directory = frame.lines().is_some();
                if has_directory {
                    self.assembly.on_lost_payload(frame)?;
                } else {
                    self.assembly.on_unknown_loss();
                }
                self.advance_past(frame);
                has_directory
            }
            None => {
                self.assembly.on_unknown_loss();
                self.skip();
                false
            }
        };
        self.gaps.push(Gap { from, to: self.position, has_directory });
        assert!(from < self.position);
        Ok(true)
    }

    /// Reads the frame at the current position using the header copy in its last block.
    fn frame_by_tail(&mut self) -> Option<Frame> {
        let survey = self.survey.as_ref().expect("cross_break made the survey");
        let header = survey.at(self.position)?;
        self.belongs(&header).then(|| self.scanner.frame(header))
    }

    /// Advances to the next surviving frame, when the length of the lost one is unknown.
    fn skip(&mut self) {
        self.is_linked = false;
        let index = self.current + 1;
        let limit = match self.segments.get(index) {
            Some(next) => WalPosition::new(next.segment, 0),
            None => WalPosition(u64::MAX),
        };
        let limit = self.segments[self.current].content_end.unwrap_or(limit);
        let survey = self.survey.as_ref().expect("cross_break made the survey");
        match survey.next_after(self.position) {
            Some(next) if next < limit => {
                if next.segment() != self.position.segment() {
                    self.segments
                        .insert(index, ChainSegment { segment: next.segment(), content_end: None });
                    self.current = index;
                }
                self.position = next;
            }
            _ => {
                assert!(index < self.segments.len(), "a frame exists after the break");
                self.go_to_segment(index);
            }
        }
    }

    fn finish(self, has_torn_tail: bool) -> Recovered {
        let Walk { scanner, end, gaps, mut assembly, .. } = self;
        for group in assembly.groups.values_mut() {
            group.conclude();
        }
        Recovered {
            log_id: scanner.log_id,
            run: end.run,
            end: end.position,
            chain: end.chain,
            segments: scanner.files,
            groups: assembly.groups,
            frames: assembly.frames,
            records: assembly.records,
            metadata: assembly.metadata,
            has_lost_metadata: assembly.has_lost_metadata,
            gaps,
            has_torn_tail,
        }
    }
}

/// All frame headers from the first break on, including those of discarded tails.
struct Survey {
    headers: Vec<FrameHeader>,
    /// For each header, the highest position that it or a later one records as synced.
    synced: Vec<WalPosition>,
}

impl Survey {
    fn new(headers: Vec<FrameHeader>) -> Survey {
        let mut synced = vec![WalPosition::START; headers.len()];
        let mut highest = WalPosition::START;
        for (slot, header) in headers.iter().enumerate().rev() {
            // A real frame never records a synced position beyond its own.
            if header.synced() <= header.position() {
                highest = highest.max(header.synced());
            }
            synced[slot] = highest;
        }
        Survey { headers, synced }
    }

    fn slot_after(&self, position: WalPosition) -> usize {
        self.headers.partition_point(|header| header.position() <= position)
    }

    /// The header of the frame at `position`, from its last block if need be.
    fn at(&self, position: WalPosition) -> Option<FrameHeader> {
        let slot = self.headers.binary_search_by_key(&position, FrameHeader::position).ok()?;
        Some(self.headers[slot])
    }

    /// The position of the first frame after `position`.
    fn next_after(&self, position: WalPosition) -> Option<WalPosition> {
        self.headers.get(self.slot_after(position)).map(FrameHeader::position)
    }

    /// The highest position that any frame after `position` records as synced.
    fn synced_after(&self, position: WalPosition) -> WalPosition {
        self.synced.get(self.slot_after(position)).copied().unwrap_or(WalPosition::START)
    }
}
