package corestone

import (
	"encoding/binary"
	"math/rand/v2"
	"sync"

	"corestone.example/corestone/internal/wire"
)

// writeWindow bounds the distance between a write's sequence number and its floor.
const writeWindow = 4096

// A stamp lets a shard recognise the copies of one write. See docs/design/exactly-once.md.
type stamp struct {
	writer, epoch, sequence uint64
	floor                   uint64 // the writer no longer waits for any write with a lower number
}

func (s stamp) encode(t *wire.Trailer, isRepeat bool) {
	binary.LittleEndian.PutUint64(t[0:], s.writer)
	binary.LittleEndian.PutUint64(t[8:], s.epoch)
	binary.LittleEndian.PutUint64(t[16:], s.sequence)
	binary.LittleEndian.PutUint64(t[24:], s.sequence-s.floor|uint64(wire.Flags(isRepeat))<<16)
}

// A stamper numbers a client's writes to one shard.
type stamper struct {
	mu          sync.Mutex
	writer      uint64 // 0 until the next write draws one
	floor, next uint64
	isOpen      [writeWindow / 64]uint64 // a bit for each sequence number, modulo the window
}

func (s *stamper) bit(sequence uint64) (word *uint64, mask uint64) {
	return &s.isOpen[sequence%writeWindow/64], 1 << (sequence % 64)
}

func (s *stamper) begin(epoch uint64) stamp {
	s.mu.Lock()
	// A slow write keeps its stamp, and does not hold up the others.
	if s.writer == 0 || s.next-s.floor == writeWindow {
		s.writer, s.floor = rand.Uint64()|1, s.next
	}
	word, mask := s.bit(s.next)
	*word |= mask
	begun := stamp{s.writer, epoch, s.next, s.floor}
	s.next++
	s.mu.Unlock()
	return begun
}

// end records that a write has its result or was given up. After that, a late copy can be refused.
func (s *stamper) end(ended stamp) {
	s.mu.Lock()
	if ended.writer == s.writer {
		word, mask := s.bit(ended.sequence)
		*word &^= mask
		for ; s.floor < s.next; s.floor++ {
			if word, mask := s.bit(s.floor); *word&mask != 0 {
				break
			}
		}
	}
	s.mu.Unlock()
}

// onForgotten continues as another writer, because the shard has refused this one.
func (s *stamper) onForgotten(refused stamp) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if refused.writer == s.writer {
		s.writer = 0
	}
}
