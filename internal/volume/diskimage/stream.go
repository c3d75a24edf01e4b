package diskimage

import (
	"bytes"
	"context"
	"errors"
	"io"
	"sync"
)

// OpenStream returns the raw image of exactly size bytes that r delivers, for example from a pipe. Only the size
// shows that the writer has not failed halfway, so Chunk returns ErrTruncated or ErrFormat if it is wrong.
//
// Unless format is Raw, the image is refused if it turns out to have another format. The caller must request each
// chunk once, and a request waits for those of the earlier chunks. When ctx is done, all requests fail.
func OpenStream(ctx context.Context, r io.Reader, size int64, format Format) (*Image, error) {
	if format == Qcow2 {
		return nil, errStreamedQcow2
	}
	if size <= 0 || size%sectorSize != 0 {
		return nil, refuse(ErrTruncated, "its size of %d bytes is not a positive multiple of %d", size, sectorSize)
	}
	d := &streamDecoder{ctx: ctx, source: r, size: size, detecting: format == "", head: make([]byte, min(size, ChunkSize))}
	d.turn.L = &d.mu
	n, err := d.readFull(d.head)
	head := &prober{r: bytes.NewReader(d.head), length: int64(n)}
	if d.detecting && (err == nil || errors.Is(err, ErrTruncated)) {
		if found := head.container(fromStart); found != nil {
			return nil, found
		}
		if found, _ := detect(head, ""); found == Qcow2 {
			return nil, errStreamedQcow2
		}
	}
	if err != nil {
		return nil, err
	}
	m := &Image{Format: Raw, Size: size, decoder: d}
	if !d.detecting {
		m.warnOfContainer(head)
	}
	m.inspect(head, d.detecting)
	return m, nil
}

var errStreamedQcow2 = refuse(ErrFormat, "a qcow2 image cannot be read from a pipe")

// streamDecoder reads the chunks of a stream in their order.
type streamDecoder struct {
	ctx       context.Context
	source    io.Reader
	size      int64
	detecting bool
	head      []byte // the first chunk

	mu       sync.Mutex
	turn     sync.Cond
	received int64 // bytes from source
	next     int64 // offset of the chunk whose turn it is
	err      error
}

func (*streamDecoder) hasData(_, _ int64) (bool, error) { return true, nil }

func (d *streamDecoder) read(p []byte, off int64) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	for d.err == nil && d.next < off {
		d.turn.Wait()
	}
	if d.err != nil {
		return d.err
	}
	defer d.turn.Broadcast()
	if off == 0 {
		copy(p, d.head)
	} else {
		_, d.err = d.readFull(p)
	}
	d.next += int64(len(p))
	if d.err == nil && d.next == d.size {
		d.err = d.checkEnd(p)
	}
	return d.err
}

// checkEnd returns an error if the stream continues after its last chunk, or if that chunk has a container's footer.
func (d *streamDecoder) checkEnd(last []byte) error {
	switch _, err := d.readFull(make([]byte, 1)); {
	case err == nil:
		return refuse(ErrFormat, "the input is longer than the given size of %d bytes", d.size)
	case !errors.Is(err, ErrTruncated):
		return err
	case d.detecting:
		return (&prober{r: bytes.NewReader(last), length: int64(len(last))}).container(fromEnd)
	}
	return nil
}

// readFull fills p from the source. A read from a pipe cannot be interrupted, so it is abandoned when d.ctx is done.
func (d *streamDecoder) readFull(p []byte) (int, error) {
	var n int
	done := make(chan error, 1)
	go func() {
		var err error
		n, err = io.ReadFull(d.source, p)
		done <- err
	}()
	select {
	case <-d.ctx.Done():
		return 0, d.ctx.Err()
	case err := <-done:
		d.received += int64(n)
		if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
			err = refuse(ErrTruncated, "the input ends after %d of %d bytes", d.received, d.size)
		}
		return n, err
	}
}
