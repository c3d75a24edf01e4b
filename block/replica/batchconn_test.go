package replica

import (
	"bytes"
	"io"
	"net"
	"slices"
	"testing"
)

// whole reports a record once all of it has been read ahead, however it was fragmented.
func TestPushReadsRecords(t *testing.T) {
	c, peer := pushPair(t)
	record := func(n int) []byte {
		return append([]byte{23, 3, 3, byte(n >> 8), byte(n)}, bytes.Repeat([]byte{byte(n)}, n)...)
	}
	want := slices.Concat(record(100), record(0), record(16000), record(7))
	send := func(p []byte) {
		t.Helper()
		if _, err := peer.Write(p); err != nil {
			t.Fatal(err)
		}
	}
	// All but the last byte of the third record.
	cut := len(want) - len(record(7)) - 1
	send(want[:cut])
	var got []byte
	read := func(n int) {
		t.Helper()
		b := make([]byte, n)
		k, err := c.Read(b)
		if err != nil {
			t.Fatal(err)
		}
		got = append(got, b[:k]...)
	}
	read(3)
	if c.hasWholeRecord() {
		t.Error("in the middle of a record")
	}
	for len(got) < 105 {
		read(4096)
	}
	if len(got) != 105 || !c.hasWholeRecord() {
		t.Fatalf("%d bytes were read, the next record is whole: %v", len(got), c.hasWholeRecord())
	}
	read(4096)
	for len(got) < 110+5 && c.w-c.r < 5 { // the third header
		read(1)
	}
	if c.hasWholeRecord() {
		t.Error("a byte is missing")
	}
	send(want[cut:])
	for len(got) < len(want) {
		read(4096)
	}
	if !bytes.Equal(got, want) {
		t.Error("what was read differs from what was sent")
	}
}

// pushPair returns a connection and its peer.
func pushPair(t *testing.T) (*batchConn, net.Conn) {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	tcp, err := net.Dial("tcp", ln.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	c, err := tuneTCP(tcp, silence)
	if err != nil {
		t.Fatal(err)
	}
	peer, err := ln.Accept()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = c.Close(), peer.Close() })
	return c, peer
}

// Write returns even if the peer does not read. Data that the kernel did not accept is sent later,
// before any newer data.
func TestPushNeverWaits(t *testing.T) {
	c, peer := pushPair(t)
	var want bytes.Buffer
	put := func(k int) {
		p := bytes.Repeat([]byte{byte(k)}, 30_000)
		want.Write(p)
		if n, err := c.Write(p); n != len(p) || err != nil {
			t.Fatalf("write %d: %d, %v", k, n, err)
		}
		if err := c.send(); err != nil {
			t.Fatalf("send %d: %v", k, err)
		}
	}
	c.begin(false)
	k := 0
	for ; !c.hasUnsent(); k++ { // the kernel buffers a few megabytes
		put(k)
	}
	put(k)
	got := make(chan []byte)
	go func() {
		b, _ := io.ReadAll(peer)
		got <- b
	}()
	c.begin(true)
	if err := c.send(); err != nil || c.hasUnsent() {
		t.Fatalf("patient send: %v, something is left: %v", err, c.hasUnsent())
	}
	put(k + 1)
	_ = c.Conn.(*net.TCPConn).CloseWrite()
	if b := <-got; !bytes.Equal(b, want.Bytes()) {
		t.Errorf("%d bytes arrived, %d were written", len(b), want.Len())
	}
}
