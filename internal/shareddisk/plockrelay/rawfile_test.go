package plockrelay

import (
	"bytes"
	"crypto/rand"
	"errors"
	"io"
	"os"
	"sync"
	"testing"
	"testing/iotest"
	"time"
)

func pipe(t *testing.T) (r, w *os.File) {
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = r.Close(), w.Close() })
	return r, w
}

// TestRawTransfers writes more than a pipe holds, and reads it in enough calls to include ordinary ones.
func TestRawTransfers(t *testing.T) {
	r, w := pipe(t)
	want := make([]byte, 100<<10)
	_, _ = rand.Read(want)
	var writer sync.WaitGroup
	defer writer.Wait()
	writer.Go(func() {
		defer w.Close()
		if n, err := Raw(w).Write(want); n != len(want) || err != nil {
			t.Errorf("wrote %d of %d bytes: %v", n, len(want), err)
		}
	})
	if got, err := io.ReadAll(iotest.OneByteReader(Raw(r))); err != nil || !bytes.Equal(got, want) {
		t.Errorf("read %d bytes that differ from the %d written ones: %v", len(got), len(want), err)
	}
}

// TestRawErrors checks the errors that end a session. A read after the deadline must leave a waiting request unread.
func TestRawErrors(t *testing.T) {
	r, w := pipe(t)
	if _, err := w.WriteString("request"); err != nil {
		t.Fatal(err)
	}
	if err := r.SetReadDeadline(time.Unix(1, 0)); err != nil {
		t.Fatal(err)
	}
	if n, err := Raw(r).Read(make([]byte, MessageLen)); n != 0 || !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("a read after the deadline returned %d, %v", n, err)
	}
	_ = r.Close()
	if n, err := Raw(w).Write([]byte("answer")); n != 0 || err == nil {
		t.Errorf("a write without a reader returned %d, %v", n, err)
	}
}
