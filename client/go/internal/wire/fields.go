package wire

import "unicode/utf8"

const textSizeMax = 4096

// IsText reports whether s may be sent as a text. A member closes the connection otherwise.
func IsText(s string) bool { return len(s) <= textSizeMax && utf8.ValidString(s) }

// AppendText appends a text with its size.
func AppendText(b []byte, s string) []byte { return append(AppendSizes(b, len(s)), s...) }

// AppendInts appends eight bytes for each number.
func AppendInts(b []byte, numbers ...int64) []byte {
	for _, n := range numbers {
		b = le.AppendUint64(b, uint64(n))
	}
	return b
}

// AppendSizes appends four bytes for each size.
func AppendSizes(b []byte, sizes ...int) []byte {
	for _, n := range sizes {
		b = le.AppendUint32(b, uint32(n))
	}
	return b
}

// Flags packs bits, beginning with the lowest.
func Flags(bits ...bool) (flags int64) {
	for i, set := range bits {
		if set {
			flags |= 1 << i
		}
	}
	return flags
}

// A Decoder reads the fields of a body. After its first error it is empty and returns zeros, so
// callers check only the result of Finish.
type Decoder struct {
	rest []byte
	err  error
}

// NewDecoder returns a Decoder at the start of body.
func NewDecoder(body []byte) Decoder { return Decoder{rest: body} }

// Len returns the number of bytes left.
func (d *Decoder) Len() int { return len(d.rest) }

// Require fails the decoding unless ok, and reports whether it is still without an error.
func (d *Decoder) Require(ok bool, otherwise string) bool {
	if !ok && d.err == nil {
		d.rest, d.err = nil, Malformed(otherwise)
	}
	return d.err == nil
}

// Finish returns the first error. Bytes that are left are an error too.
func (d *Decoder) Finish() error {
	d.Require(len(d.rest) == 0, "a message is too long")
	return d.err
}

// Bytes returns a part of the body, without a copy.
func (d *Decoder) Bytes(size uint64) (b []byte) {
	if d.Require(size <= uint64(len(d.rest)), "a message is too short") {
		b, d.rest = d.rest[:size], d.rest[size:]
	}
	return b
}

// Rest returns all bytes that are left, without a copy.
func (d *Decoder) Rest() []byte { return d.Bytes(uint64(len(d.rest))) }

// Uint reads a number of up to eight bytes.
func (d *Decoder) Uint(size uint64) uint64 {
	var number [8]byte
	copy(number[:], d.Bytes(size))
	return le.Uint64(number[:])
}

// Int reads an i64.
func (d *Decoder) Int() int64 { return int64(d.Uint(8)) }

// AtMost reads a small number together with the reserved bytes after it.
func (d *Decoder) AtMost(limit, size uint64) uint64 {
	if n := d.Uint(size); d.Require(n <= limit, "a field is out of range") {
		return n
	}
	return 0
}

// Text reads a text with its size.
func (d *Decoder) Text() string {
	text := d.Bytes(d.AtMost(textSizeMax, 4))
	d.Require(utf8.Valid(text), "a text is not UTF-8")
	return string(text)
}
