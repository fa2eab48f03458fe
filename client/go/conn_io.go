package corestone

import (
	"errors"
	"io"
	"runtime"
	"sync/atomic"

	"corestone.example/corestone/internal/wire"
)

func (c *conn) writeLoop(stream io.Writer) {
	var batch []byte
	for {
		select {
		case <-c.hasOutput:
		case <-c.open.Done():
			return
		}
		// The first caller wakes this goroutine ahead of all others that are ready to run. Letting
		// them go first gathers their requests into one system call, without a timer.
		runtime.Gosched()
		c.mu.Lock()
		batch, c.output, c.takenID = c.output, batch[:0], c.lastID
		c.mu.Unlock()
		c.hasSpace.raise()
		if _, err := stream.Write(batch); err != nil {
			// The reader fails too, but may first find responses or a GoAway.
			c.retire()
			sleep(c.open, patience)
			c.fail(err)
			return
		}
		if cap(batch) > 4*max(len(batch), bulkSize) {
			batch = nil
		}
	}
}

func (c *conn) readLoop(reader *wire.Reader) {
	for {
		m, err := reader.Next()
		if err == nil {
			err = c.dispatch(m)
		}
		if err != nil {
			c.fail(err)
			return
		}
	}
}

func (c *conn) dispatch(m wire.Message) error {
	if m.ID == 0 {
		return c.onNotice(m)
	}
	if m.Opcode == wire.RangeChunk {
		c.onChunk(m)
		return nil
	}
	c.mu.Lock()
	k, a := c.calls[m.ID], c.watches[m.ID]
	delete(c.calls, m.ID)
	if m.Opcode == wire.WatchCanceled || m.Opcode == wire.Error {
		delete(c.watches, m.ID)
	}
	if c.queued > 0 {
		c.hasSpace.raise()
	}
	c.mu.Unlock()
	switch {
	case a != nil:
		a.receive(m)
	case k == nil:
		// The call was given up, or the watch was closed.
	case m.Opcode == wire.Error:
		k.done <- c.decoder(m.Body).refusal()
	case m.Opcode == wire.Settled:
		d := c.decoder(m.Body)
		epoch, err := d.Uint(8), d.refusal()
		if k.isSettled = refusalIn(err).Code != 0; errors.Is(err, errForgotten) && k.stamper != nil {
			c.stay.epochs[k.shard].Store(epoch)
		}
		k.done <- err
	case m.Opcode != k.opcode.Reply():
		k.done <- wire.Malformed("a response does not match its request")
	default:
		if m.Borrowed {
			k.buffer = append(k.buffer[:0], m.Body...)
			m.Body = k.buffer
		}
		k.response = *c.decoder(m.Body)
		k.done <- nil
	}
	return nil
}

// onNotice handles a message about the connection itself.
func (c *conn) onNotice(m wire.Message) error {
	d := c.decoder(m.Body)
	switch m.Opcode {
	case wire.Error:
		err := d.refusal()
		if refusalIn(err).Code == codeInvalidArgument {
			return wire.Malformed(err.Error())
		}
		return err
	case wire.GoAway:
		if last := d.goAway(); d.Finish() == nil {
			c.mu.Lock()
			c.endLocked(last)
			c.mu.Unlock()
		}
	case wire.Reconnect:
		if to := d.Text(); d.Finish() == nil {
			c.redirect.Store(&to)
			c.attention.raise()
		}
	case wire.Receiving:
		// Like any input, it shows that the member is alive.
	default:
		return wire.Malformed("a response has no request ID")
	}
	return d.Finish()
}

func (c *conn) decoder(body []byte) *decoder {
	return &decoder{wire.NewDecoder(body), Header{ClusterID: c.hello.ClusterID, MemberID: c.hello.MemberID}}
}

// An observedInput reports on each read, because a long message is a sign of life before it is complete.
type observedInput struct {
	stream            io.Reader
	frames            *wire.Reader
	received, joining *atomic.Bool
}

func (o *observedInput) Read(b []byte) (int, error) {
	o.joining.Store(o.frames.Joining())
	n, err := o.stream.Read(b)
	o.received.Store(true)
	return n, err
}
