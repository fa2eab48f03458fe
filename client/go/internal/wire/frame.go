// Package wire has the frames, the fields and the handshake of the protocol in docs/format/wire.md.
package wire

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"github.com/zeebo/xxh3"
)

const (
	// HeaderSize is the size of a frame without a body.
	HeaderSize = 32
	// FrameSizeMax is the largest frame that the client accepts. It contains a line feed, which
	// makes etcd refuse the Hello at once.
	FrameSizeMax = 512<<10 | '\n'

	// piecesSizeMax bounds the frames of all incomplete messages together.
	piecesSizeMax = 1 << 30
	flagMore      = 1
	flagTrailer   = 2
)

// ErrMalformed is the cause of every error that this package finds in its input.
var ErrMalformed = errors.New("corestone: protocol error")

var le = binary.LittleEndian

// Malformed returns an error that wraps ErrMalformed.
func Malformed(what string) error { return fmt.Errorf("%w: %s", ErrMalformed, what) }

// A Trailer ends a request. It is a write's stamp, or the proof of an earlier login.
type Trailer [32]byte

// AppendFrame appends a whole message. The shard is its number plus 1, or 0 for none. The trailer may be nil.
func AppendFrame(b []byte, opcode Opcode, shard uint16, id uint64, body []byte, trailer *Trailer) []byte {
	start := len(b)
	b = append(append(b, make([]byte, HeaderSize)...), body...)
	if trailer != nil {
		b = append(b, trailer[:]...)
		b[start+21] = flagTrailer
	}
	frame := b[start:]
	le.PutUint64(frame[8:], xxh3.Hash(frame[HeaderSize:]))
	le.PutUint32(frame[16:], uint32(len(frame)))
	frame[20] = byte(opcode)
	le.PutUint16(frame[22:], shard)
	le.PutUint64(frame[24:], id)
	le.PutUint64(frame, xxh3.Hash(frame[8:HeaderSize]))
	return b
}

// A Message is a complete message from a member.
type Message struct {
	Opcode Opcode
	ID     uint64
	Body   []byte
	// Borrowed says that Body is valid only until the next read.
	Borrowed bool
}

// A Reader checks a member's frames, and joins the pieces of long messages.
type Reader struct {
	input      *bufio.Reader
	partial    map[uint64]pieces
	piecesSize int
}

type pieces struct {
	opcode Opcode
	bodies [][]byte
	size   int
}

// NewReader returns a Reader, which does not copy a frame that fits into the input's buffer.
func NewReader(input *bufio.Reader) *Reader {
	return &Reader{input: input, partial: map[uint64]pieces{}}
}

// Joining reports whether a message is incomplete.
func (r *Reader) Joining() bool { return len(r.partial) > 0 }

// Next returns the next message that becomes complete. An error is final.
func (r *Reader) Next() (Message, error) {
	for {
		m, more, err := r.frame()
		p, continues := r.partial[m.ID]
		if err != nil || !more && !continues {
			return m, err
		}
		delete(r.partial, m.ID)
		r.piecesSize -= p.size
		switch {
		case m.Opcode == Error && !more:
			return m, nil
		case continues && m.Opcode != p.opcode:
			return Message{}, Malformed("the pieces of a message have different opcodes")
		case !more:
			m.Body, m.Borrowed = bytes.Join(append(p.bodies, m.Body), nil), false
			return m, nil
		case m.Borrowed:
			m.Body = bytes.Clone(m.Body)
		}
		p = pieces{m.Opcode, append(p.bodies, m.Body), p.size + HeaderSize + len(m.Body)}
		r.partial[m.ID] = p
		if r.piecesSize += p.size; r.piecesSize > piecesSizeMax {
			return Message{}, Malformed("the responses exceed 1 GiB; read long ranges with Scan")
		}
	}
}

func (r *Reader) frame() (m Message, more bool, err error) {
	header, err := r.input.Peek(HeaderSize)
	if err != nil {
		return m, false, err
	}
	checksum, size := le.Uint64(header[8:]), le.Uint32(header[16:])
	switch {
	case le.Uint64(header) != xxh3.Hash(header[8:]):
		return m, false, Malformed("wrong header checksum")
	case size < HeaderSize || size > FrameSizeMax:
		return m, false, Malformed("invalid frame size")
	case header[21] > flagMore || le.Uint16(header[22:]) != 0:
		return m, false, Malformed("reserved bits are set")
	}
	m.Opcode, m.ID, more = Opcode(header[20]), le.Uint64(header[24:]), header[21] == flagMore
	r.input.Discard(HeaderSize)
	if n := int(size) - HeaderSize; n <= r.input.Size() {
		m.Borrowed = true
		m.Body, err = r.input.Peek(n)
		r.input.Discard(len(m.Body))
	} else {
		m.Body = make([]byte, n)
		_, err = io.ReadFull(r.input, m.Body)
	}
	if err == nil && checksum != xxh3.Hash(m.Body) {
		err = Malformed("wrong body checksum")
	}
	return m, more, err
}
