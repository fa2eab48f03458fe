//! Recovery: follows the chain of frames through the segments and decides where it ends.
//!
//! Where a frame is not whole, what later frames say was synced decides: beyond the break, it is a
//! corrupt middle, which is reported as a gap and passed by; else it is a torn tail, and everything
//! from there on was never acknowledged. A valid frame behind the break proves nothing, because any
//! subset of unsynced sectors survives a power cut.
//! Each head says where the frame before it ended, so the heads, read from the newest to the
//! oldest, say which part of each segment counts: a tail that an earlier start cut off is never
//! entered, however whole it looks by now.
//! Source: storage.md, WAL rules 2, 3 and 5; replication.md, Damage.

use super::assembly::{Assembly, ChainEnd};
use super::frame::{FLAG_SEGMENT_HEAD, FrameHeader};
use super::position::{RunNumber, SegmentId, WalPosition};
use super::recovered::{Gap, RecoverError, Recovered};
use super::scan::{Frame, Scanner};
use super::source::SegmentSource;
use super::writer::SegmentFile;

/// Reads a whole WAL. It changes nothing: run again, it finds the same.
pub fn recover<S: SegmentSource>(source: &S) -> Result<Recovered, RecoverError> {
    recover_with(source, Assembly::default())
}

/// As [`recover`], and hands over the entries at and behind a checkpoint too, as far as the segments
/// that are left hold them: for who looks at a log, not for who goes on with it.
pub fn recover_history<S: SegmentSource>(source: &S) -> Result<Recovered, RecoverError> {
    recover_with(source, Assembly::with_history())
}

fn recover_with<S: SegmentSource>(
    source: &S,
    assembly: Assembly,
) -> Result<Recovered, RecoverError> {
    let (scanner, heads) = Scanner::open(source)?;
    let has_head = heads[0].has_flag(FLAG_SEGMENT_HEAD);
    let stops = match has_head {
        true => find_chain_segments(&scanner.files, &heads),
        // The walk meets the lost head as a gap.
        false => vec![ChainSegment { segment: heads[0].position().segment(), content_end: None }],
    };
    let first = WalPosition::new(stops[0].segment, 0);
    let end = ChainEnd { position: first, chain: 0, run: RunNumber(0) };
    let mut walk = Walk {
        scanner,
        segments: stops,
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
        // It must not pass for the log of a member that never had a group.
        return Err(RecoverError::NoFrames);
    }
    Ok(walk.finish(has_torn_tail))
}

/// A segment of the chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ChainSegment {
    segment: SegmentId,
    /// Where the next segment's head says that this one's part of the chain ends.
    content_end: Option<WalPosition>,
}

/// The segments of the chain, oldest first, from what their heads say of the frame before them.
fn find_chain_segments(files: &[SegmentFile], heads: &[FrameHeader]) -> Vec<ChainSegment> {
    let mut stops = Vec::new();
    let mut slot = heads.len() - 1;
    let mut content_end = None;
    loop {
        let head = &heads[slot];
        let segment = head.position().segment();
        stops.push(ChainSegment { segment, content_end });
        let before = head.previous_end();
        // A head that says something senseless of its past ends the chain there.
        if head.position() <= before {
            break;
        }
        let older = heads[..slot].partition_point(|head| head.position() < before);
        let has_head = 0 < older && heads[older - 1].position().segment() == before.segment();
        // A segment without a head was damaged, unless it is older than all and was released.
        let has_file = files.iter().any(|file| file.id == before.segment());
        if !has_head && (has_file || 0 < older) {
            stops.push(ChainSegment { segment: before.segment(), content_end: Some(before) });
        }
        if older == 0 {
            break;
        }
        slot = older - 1;
        content_end = has_head.then_some(before);
    }
    stops.reverse();
    stops
}

struct Walk<'a, S> {
    scanner: Scanner<'a, S>,
    segments: Vec<ChainSegment>,
    /// The stop that `position` lies in.
    current: usize,
    position: WalPosition,
    /// Whether the frame before `position` is known, so that the next one must repeat its checksum.
    is_linked: bool,
    end: ChainEnd,
    /// Every header from the first break on; made once.
    survey: Option<Survey>,
    gaps: Vec<Gap>,
    assembly: Assembly,
}

impl<S: SegmentSource> Walk<'_, S> {
    /// To the end of the chain; says whether a torn tail lies behind it.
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
                        let survey = self.survey.as_ref().expect("made by mend");
                        let is_there = survey.at(self.position).is_some();
                        return Ok(is_there || survey.next_after(self.position).is_some());
                    }
                }
            }
        }
    }

    /// Whether a header found at the current position goes on with the chain.
    fn belongs(&self, header: &FrameHeader) -> bool {
        assert!(header.position() == self.position);
        let is_next = header.previous_checksum() == self.end.chain
            && header.previous_end() == self.end.position;
        self.end.run <= header.run() && (is_next || !self.is_linked)
    }

    /// Takes a whole frame and goes behind it.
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

    fn go_to_segment(&mut self, stop: usize) {
        self.current = stop;
        self.position = WalPosition::new(self.segments[stop].segment, 0);
    }

    /// The frame at the current position is not whole. Gets past it where that is possible or
    /// where it was synced; `false` where the log ends here.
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
        let survey = self.survey.as_ref().expect("made above");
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

    /// The frame at the current position by the header in its last block.
    fn frame_by_tail(&mut self) -> Option<Frame> {
        let survey = self.survey.as_ref().expect("made before");
        let header = survey.at(self.position)?;
        self.belongs(&header).then(|| self.scanner.frame(header))
    }

    /// Goes on at the next frame that is left, where nothing says how long the lost one was.
    fn skip(&mut self) {
        self.is_linked = false;
        let stop = self.current + 1;
        let limit = match self.segments.get(stop) {
            Some(stop) => WalPosition::new(stop.segment, 0),
            None => WalPosition(u64::MAX),
        };
        let limit = self.segments[self.current].content_end.unwrap_or(limit);
        let survey = self.survey.as_ref().expect("made before");
        match survey.next_after(self.position) {
            Some(next) if next < limit => {
                if next.segment() != self.position.segment() {
                    self.segments
                        .insert(stop, ChainSegment { segment: next.segment(), content_end: None });
                    self.current = stop;
                }
                self.position = next;
            }
            _ => {
                assert!(stop < self.segments.len(), "a frame behind the break said so");
                self.go_to_segment(stop);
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

/// Every header from the first break on, cut-off ones too.
struct Survey {
    headers: Vec<FrameHeader>,
    /// For each header, the highest position that it or one behind it knew to be synced.
    synced: Vec<WalPosition>,
}

impl Survey {
    fn new(headers: Vec<FrameHeader>) -> Survey {
        let mut synced = vec![WalPosition::START; headers.len()];
        let mut highest = WalPosition::START;
        for (slot, header) in headers.iter().enumerate().rev() {
            // A frame knows of no sync behind itself; one that says so is not ours.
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

    /// Where the next frame behind `position` begins.
    fn next_after(&self, position: WalPosition) -> Option<WalPosition> {
        self.headers.get(self.slot_after(position)).map(FrameHeader::position)
    }

    /// Highest position that a frame behind `position` knew to be synced.
    fn synced_after(&self, position: WalPosition) -> WalPosition {
        self.synced.get(self.slot_after(position)).copied().unwrap_or(WalPosition::START)
    }
}
