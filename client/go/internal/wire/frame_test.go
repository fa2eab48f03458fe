package wire

import (
	"bufio"
	"bytes"
	"io"
	"slices"
	"testing"
	"testing/iotest"

	tc "corestone.example/corestone/internal/testcluster"
	"github.com/zeebo/xxh3"
)

// seal corrects the checksums of each frame, as far as their sizes allow.
func seal(stream []byte) []byte {
	for rest := stream; len(rest) >= HeaderSize; {
		size := max(HeaderSize, min(le.Uint32(rest[16:]), uint32(len(rest))))
		le.PutUint64(rest[8:], xxh3.Hash(rest[HeaderSize:size]))
		le.PutUint64(rest, xxh3.Hash(rest[8:HeaderSize]))
		rest = rest[size:]
	}
	return stream
}

func piece(opcode Opcode, id uint64, flags byte, body string) []byte {
	frame := AppendFrame(nil, opcode, 0, id, []byte(body), nil)
	frame[21] = flags
	return seal(frame)
}

func readAll(input io.Reader, bufferSize int) (messages []Message, err error) {
	for r := NewReader(bufio.NewReaderSize(input, bufferSize)); ; {
		m, err := r.Next()
		if err != nil {
			return messages, err
		}
		messages = append(messages, Message{Opcode: m.Opcode, ID: m.ID, Body: append([]byte{}, m.Body...)})
	}
}

var interleaved = slices.Concat(
	piece(0x90, 1, flagMore, "a"), piece(0x90, 2, flagMore, "dropped"), piece(0x91, 3, 0, "whole"),
	piece(0x90, 1, flagMore, "b"), piece(Error, 2, 0, "canceled"), piece(0x90, 1, 0, "c"))

func TestPiecesAreJoinedOrDropped(t *testing.T) {
	messages, err := readAll(bytes.NewReader(interleaved), HeaderSize)
	tc.Is(t, err, io.EOF)
	tc.Same(t, messages, []Message{
		{0x91, 3, []byte("whole"), false}, {Error, 2, []byte("canceled"), false}, {0x90, 1, []byte("abc"), false},
	})
}

func TestEveryFlippedBitIsDetected(t *testing.T) {
	for bit := range 8 * len(interleaved) {
		stream := bytes.Clone(interleaved)
		stream[bit/8] ^= 1 << (bit % 8)
		tc.Is(t, tc.ErrorOf(readAll(bytes.NewReader(stream), 4096)), ErrMalformed)
	}
}

// The messages must not depend on how the bytes arrive.
func FuzzReader(f *testing.F) {
	f.Add(interleaved)
	f.Fuzz(func(t *testing.T, stream []byte) {
		stream = seal(bytes.Clone(stream))
		atOnce, _ := readAll(bytes.NewReader(stream), 4096)
		byByte, _ := readAll(iotest.OneByteReader(bytes.NewReader(stream)), HeaderSize)
		tc.Same(t, byByte, atOnce)
	})
}
