package nbd

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/blocktest"
	"github.com/blockhouse-san/blockhouse/block/bytewise"
	"github.com/blockhouse-san/blockhouse/block/fault"
	"github.com/blockhouse-san/blockhouse/block/mem"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
)

func memory(t *testing.T, size int64, bs int) *mem.Mem {
	t.Helper()
	m, err := mem.New(size, bs)
	if err != nil {
		t.Fatal(err)
	}
	return m
}

// offered exports d as "vol" until the test ends, and returns the server and its socket.
func offered(t *testing.T, d block.Device) (*Server, string) {
	t.Helper()
	return offeredAs(t, ServerOptions{Device: bytewise.New(d), Name: "vol"})
}

func offeredAs(t *testing.T, o ServerOptions) (*Server, string) {
	t.Helper()
	dir, err := os.MkdirTemp("", "nbd") // a socket path must be short
	if err != nil {
		t.Fatal(err)
	}
	sock := filepath.Join(dir, "s")
	l, err := net.Listen("unix", sock)
	if err != nil {
		t.Fatal(err)
	}
	s, done := NewServer(o), make(chan error, 1)
	go func() { done <- s.Serve(l) }()
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		if err := errors.Join(s.Shutdown(ctx), <-done, os.RemoveAll(dir)); err != nil {
			t.Error(err)
		}
	})
	return s, sock
}

// TestServeConformance runs the conformance suite through this package's server and client.
func TestServeConformance(t *testing.T) {
	t.Parallel()
	for _, bs := range []int{512, 4096} {
		t.Run(fmt.Sprint("blocks of ", bs), func(t *testing.T) {
			t.Parallel()
			_, sock := offered(t, memory(t, 1<<20, bs))
			o := Options{Addr: sock, BlockSize: bs, Export: "vol"}
			blocktest.Run(t, blocktest.Store{
				New: func(tb rapid.TB) block.Device {
					c := open(tb, o)
					if err := c.WriteZeroes(context.Background(), 0, c.Info().Size, block.MayUnmap); err != nil {
						tb.Fatal(err)
					}
					return c
				},
				Reopen: func(tb rapid.TB, _ block.Device) block.Device { return open(tb, o) },
			})
		})
	}
}

// tool runs an external program.
func tool(t *testing.T, program string, args ...string) string {
	t.Helper()
	testproc.Need(t, program)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Env = append(os.Environ(), "PATH=/usr/bin:"+os.Getenv("PATH")) // nbdsh needs the Python of its package
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s %s: %v\n%s", program, strings.Join(args, " "), err, out)
	}
	return string(out)
}

// TestServeLibnbd checks that nbdinfo, nbdcopy and nbdsh detect and can use all features.
func TestServeLibnbd(t *testing.T) {
	t.Parallel()
	d := memory(t, 8<<20, 4096)
	_, sock := offered(t, d)
	uri := "nbd+unix:///vol?socket=" + sock

	info := tool(t, "nbdinfo", uri)
	for _, want := range []string{
		"protocol: newstyle-fixed without TLS, using structured packets", `export="vol"`, "export-size: 8388608",
		"base:allocation", "is_read_only: false",
		"can_df: true", "can_fast_zero: true", "can_flush: true", "can_fua: true", "can_multi_conn: true",
		"can_trim: true", "can_zero: true",
		"block_size_minimum: 4096", "block_size_maximum: 33554432",
	} {
		if !strings.Contains(info, want) {
			t.Errorf("nbdinfo does not report %s:\n%s", want, info)
		}
	}
	if list := tool(t, "nbdinfo", "--list", "nbd+unix:///?socket="+sock); strings.Count(list, `export="vol"`) != 1 {
		t.Errorf("nbdinfo --list:\n%s", list)
	}

	dir := t.TempDir()
	in, out := filepath.Join(dir, "in"), filepath.Join(dir, "out")
	want := bytes.Repeat([]byte("blockhouse 12345"), 3<<16) // 3 MiB, then a hole
	want = append(want, make([]byte, 5<<20)...)
	if err := os.WriteFile(in, want, 0o600); err != nil {
		t.Fatal(err)
	}
	tool(t, "nbdcopy", "--connections=4", "--flush", in, uri)
	tool(t, "nbdcopy", "--connections=4", uri, out)
	if got, err := os.ReadFile(out); err != nil || !bytes.Equal(got, want) {
		t.Errorf("nbdcopy brought back something else: %v", err)
	}
	if m := tool(t, "nbdinfo", "--map", uri); !strings.Contains(m, "3145728") || !strings.Contains(m, "hole,zero") {
		t.Errorf("nbdinfo --map:\n%s", m)
	}

	tool(t, "nbdsh", "--base-allocation", "-u", uri, "-c", `
import errno
def fails(want, f, *a, **k):
    try: f(*a, **k)
    except nbd.Error as e:
        assert e.errnum == want, (e.errnum, e.string)
        return e.string
    assert False, "no error"
h.set_strict_mode(0)                             # the server judges, not the library
h.pwrite(b"x" * 100, 50, nbd.CMD_FLAG_FUA)       # part of a block
assert h.pread(200, 0)[49:151] == b"l" + b"x" * 100 + b"o", h.pread(200, 0)
h.zero(8192, 4096, nbd.CMD_FLAG_NO_HOLE)
h.zero(100, 10, nbd.CMD_FLAG_FUA)
assert h.pread(8192, 4096, nbd.CMD_FLAG_DF) == bytes(8192)
h.trim(4096, 16384, nbd.CMD_FLAG_FUA)
h.flush()
size = h.get_size()
fails(errno.EINVAL, h.pread, 512, size)
fails(errno.ENOSPC, h.pwrite, b"x" * 512, size)
fails(errno.ENOSPC, h.pwrite, b"x" * 1024, size - 512)
fails(errno.ENOSPC, h.zero, 4096, size)
fails(errno.EINVAL, h.trim, 4096, size)
fails(errno.EINVAL, h.trim, 4096, 1 << 63)
fails(errno.EINVAL, h.cache, 512, 0)
fails(errno.EINVAL, h.pwrite, b"x", 0, nbd.CMD_FLAG_DF)
fails(errno.EINVAL, h.block_status, 4096, size, lambda *a: 0)
seen = []
h.block_status(size, 0, lambda m, o, e, err: seen.append((m, o, list(e))), nbd.CMD_FLAG_REQ_ONE)
assert len(seen) == 1 and len(seen[0][2]) == 2, seen
h.pread(512, 0)                                  # and it is still in step
`)
	// Test old clients and clients that request no features.
	tool(t, "nbdsh", "-c", fmt.Sprintf(`
h.set_request_structured_replies(False)
h.set_handshake_flags(0)
h.set_export_name("vol")
h.connect_unix(%q)
assert not h.get_structured_replies_negotiated() and not h.can_meta_context(nbd.CONTEXT_BASE_ALLOCATION)
h.pwrite(b"old", 1)
assert h.pread(3, 1) == b"old"
`, sock))
	if s := tool(t, "nbdsh", "-c", fmt.Sprintf(`
try: h.set_export_name("other"); h.connect_unix(%q)
except nbd.Error as e: print(e.string)
`, sock)); !strings.Contains(s, "other") {
		t.Errorf("an export that there is not: %q", s)
	}
}

// TestServeQEMU checks that qemu-img and qemu-io work on the export as on a file.
func TestServeQEMU(t *testing.T) {
	t.Parallel()
	_, sock := offered(t, memory(t, 8<<20, 512))
	uri, dir := "nbd+unix:///vol?socket="+sock, t.TempDir()
	io := func(cmds ...string) { // also fails if a read finds the wrong pattern
		args := []string{"-f", "raw"}
		for _, c := range cmds {
			args = append(args, "-c", c)
		}
		tool(t, "qemu-io", append(args, uri)...)
	}
	io("write -P 5 0 1M", "write -f -P 6 1M 64k", "write -z -u 64k 64k", "discard 128k 64k", "flush", "read -P 5 0 64k",
		"read -P 0 64k 64k", "read -P 6 1M 64k", "aio_write -P 7 2M 1M", "aio_write -P 8 3M 1M", "aio_flush",
		"read -P 7 2M 1M", "read -P 8 3M 1M")
	img := filepath.Join(dir, "disk.qcow2")
	tool(t, "qemu-img", "convert", "-f", "raw", "-O", "qcow2", uri, img)
	tool(t, "qemu-img", "compare", "-f", "raw", "-F", "qcow2", uri, img)
	io("write -z -u 0 8M")
	tool(t, "qemu-img", "convert", "-n", "-f", "qcow2", "-O", "raw", img, uri)
	tool(t, "qemu-img", "compare", "-f", "raw", "-F", "qcow2", uri, img)
	if s := tool(t, "qemu-img", "map", "--output=json", "-f", "raw", uri); strings.Count(s, `"zero": true`) < 2 {
		t.Errorf("holes: %s", s)
	}
}

// TestServeReadOnly checks that a read-only export rejects every kind of write.
func TestServeReadOnly(t *testing.T) {
	t.Parallel()
	_, sock := offeredAs(t, ServerOptions{Device: bytewise.New(memory(t, 1<<20, 512)), Name: "vol", ReadOnly: true})
	if _, err := Open(t.Context(), Options{Network: "unix", Addr: sock}); !errors.Is(err, block.ErrReadOnly) {
		t.Errorf("opened for writing: %v", err)
	}
	tool(t, "nbdsh", "-u", "nbd+unix:///?socket="+sock, "-c", `
import errno
assert h.is_read_only()
h.set_strict_mode(0)
for f in (lambda: h.pwrite(b"x", 0), lambda: h.zero(512, 0), lambda: h.trim(512, 0)):
    try: f(); assert False
    except nbd.Error as e: assert e.errnum == errno.EPERM, e.errnum
assert h.pread(512, 0) == bytes(512)
`)
}

// TestServeErrors checks that device errors reach the client as the matching errors.
func TestServeErrors(t *testing.T) {
	t.Parallel()
	for _, x := range []struct{ err, want error }{
		{block.ErrNoSpace, block.ErrNoSpace}, {block.ErrChecksum, block.ErrMedium}, {block.ErrUnreachable, block.ErrMedium},
		{block.ErrReadOnly, block.ErrReadOnly}, {errors.New("anything"), block.ErrMedium},
		{block.ErrClosed, block.ErrUnreachable},
	} {
		_, sock := offered(t, fault.New(memory(t, 1<<20, 512), fault.Rule{Ops: fault.Write, Err: x.err}))
		c := open(t, Options{Addr: sock})
		err := c.WriteAt(t.Context(), make([]byte, 512), 0, 0)
		if !errors.Is(err, x.want) || !strings.Contains(err.Error(), x.err.Error()) {
			t.Errorf("%v came as %v", x.err, err)
		}
		if err := c.ReadAt(t.Context(), make([]byte, 512), 0); err != nil {
			t.Errorf("a read after it: %v", err)
		}
		_ = c.Close()
	}
}

// TestServeFlush checks that a flush covers the writes of all connections, and that FUA writes are
// durable.
func TestServeFlush(t *testing.T) {
	t.Parallel()
	m := memory(t, 1<<20, 512)
	cut := fault.NewPowerCut(m)
	_, sock := offered(t, cut)
	ctx := t.Context()
	a, b := open(t, Options{Addr: sock}), open(t, Options{Addr: sock})
	one := func(n byte) []byte { return bytes.Repeat([]byte{n}, 512) }
	if err := errors.Join(a.WriteAt(ctx, one(1), 0, 0), b.Flush(ctx), b.WriteAt(ctx, one(2), 512, block.FUA),
		a.WriteAt(ctx, one(3), 1024, 0)); err != nil {
		t.Fatal(err)
	}
	if err := cut.Cut(func(int64, int) int { return 0 }); err != nil {
		t.Fatal(err)
	}
	p := make([]byte, 1536)
	if err := m.ReadAt(ctx, p, 0); err != nil || !bytes.Equal(p[:1024], append(one(1), one(2)...)) {
		t.Errorf("lost with the power: %v, %v", p[0], p[512])
	}
	if p[1024] == 3 {
		t.Error("the cut lost nothing: this test proves nothing")
	}
	_, _ = a.Close(), b.Close()
}

// TestServeGrowth checks that a client can use the added space after the volume has grown.
func TestServeGrowth(t *testing.T) {
	t.Parallel()
	d := memory(t, 1<<20, 512)
	_, sock := offered(t, d)
	c := open(t, Options{Addr: sock, Reconnect: time.Minute})
	defer c.Close()
	if err := d.Resize(2 << 20); err != nil {
		t.Fatal(err)
	}
	if err := c.Resize(2 << 20); err != nil {
		t.Fatal(err)
	}
	if err := c.WriteAt(t.Context(), make([]byte, 512), 2<<20-512, 0); err != nil {
		t.Error(err)
	}
}

// TestServeShutdown checks that requests in progress are answered, and that hung requests are
// abandoned with an error.
func TestServeShutdown(t *testing.T) {
	t.Parallel()
	t.Run("answered", func(t *testing.T) {
		t.Parallel()
		began := make(chan struct{})
		d := &gated{Device: memory(t, 1<<20, 512), began: began, open: make(chan struct{})}
		s, sock := offered(t, d)
		c := open(t, Options{Addr: sock})
		done, down := make(chan error, 1), make(chan error, 1)
		go func() { done <- c.WriteAt(t.Context(), make([]byte, 512), 0, 0) }()
		<-began
		go func() { down <- s.Shutdown(t.Context()) }()
		testwait.Until(t, "the server is closed", time.Minute, s.isClosed)
		close(d.open)
		if err := errors.Join(<-done, <-down); err != nil {
			t.Error(err)
		}
		if _, err := net.Dial("unix", sock); err == nil {
			t.Error("it still listens")
		}
		_ = c.Close()
	})
	t.Run("given up", func(t *testing.T) {
		t.Parallel()
		began := make(chan struct{})
		d := &gated{Device: memory(t, 1<<20, 512), began: began, open: make(chan struct{})}
		s, sock := offered(t, d)
		c := open(t, Options{Addr: sock})
		done := make(chan error, 1)
		go func() { done <- c.WriteAt(t.Context(), make([]byte, 512), 0, 0) }()
		<-began
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
		defer cancel()
		if err := s.Shutdown(ctx); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("shutdown: %v", err)
		}
		if err := <-done; err == nil {
			t.Error("a write that was never done was acknowledged")
		}
		_ = c.Close()
	})
}

// gated blocks writes until open is closed or their context is done.
type gated struct {
	block.Device
	began, open chan struct{}
}

func (g *gated) WriteAt(ctx context.Context, p []byte, off int64, fl block.Flags) error {
	close(g.began)
	select {
	case <-g.open:
		return g.Device.WriteAt(ctx, p, off, fl)
	case <-ctx.Done():
		return ctx.Err()
	}
}

// TestServeHandshake checks that valid and malformed options in any order get the reply that the
// protocol specifies, and that the connection stays in sync.
func TestServeHandshake(t *testing.T) {
	t.Parallel()
	_, sock := offered(t, memory(t, 1<<20, 512))
	u16, u32 := func(n uint16) []byte { return be.AppendUint16(nil, n) }, func(n uint32) []byte { return be.AppendUint32(nil, n) }
	join := func(p ...[]byte) []byte { return bytes.Join(p, nil) }
	ctx := func(name string, queries ...string) []byte {
		b := join(named(name), u32(uint32(len(queries))))
		for _, q := range queries {
			b = append(b, named(q)...)
		}
		return b
	}
	c, err := net.Dial("unix", sock)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if err := c.SetDeadline(time.Now().Add(time.Minute)); err != nil {
		t.Fatal(err)
	}
	full := func(n uint32) []byte {
		p := make([]byte, n)
		if _, err := io.ReadFull(c, p); err != nil {
			t.Fatal(err)
		}
		return p
	}
	if h := full(18); !bytes.Equal(h, append([]byte("NBDMAGICIHAVEOPT"), 0, 3)) {
		t.Fatalf("%q", h)
	}
	if _, err := c.Write(u32(flagFixedNewstyle | flagNoZeroes)); err != nil {
		t.Fatal(err)
	}
	for _, x := range []struct {
		what string
		opt  uint32
		data []byte
		want []uint32 // replies
	}{
		{"TLS", 5, nil, []uint32{repErrUnsup}},
		{"unknown", 4711, []byte("data"), []uint32{repErrUnsup}},
		{"context before structured replies", optSetMetaContext, ctx("vol", allocation), []uint32{repErrInvalid}},
		{"structured replies with data", optStructuredReply, []byte{1}, []uint32{repErrInvalid}},
		{"structured replies", optStructuredReply, nil, []uint32{repAck}},
		{"list", optList, nil, []uint32{repServer, repAck}},
		{"contexts", optListMetaContext, ctx("vol"), []uint32{repMetaContext, repAck}},
		{"contexts of base", optListMetaContext, ctx("vol", "base:"), []uint32{repMetaContext, repAck}},
		{"a context that is not there", optSetMetaContext, ctx("vol", "qemu:dirty-bitmap:x"), []uint32{repAck}},
		{"context of another export", optSetMetaContext, ctx("x", allocation), []uint32{repErrUnknown}},
		{"more queries than data", optSetMetaContext, join(named("vol"), u32(1<<31)), []uint32{repErrInvalid}},
		{"context", optSetMetaContext, ctx("vol", allocation), []uint32{repMetaContext, repAck}},
		{"info", optInfo, join(named(""), u16(1), u16(infoName)), []uint32{repInfo, repInfo, repInfo, repAck}},
		{"another name", optGo, join(named("../vol"), u16(0)), []uint32{repErrUnknown}},
		{"no text", optGo, join(named("\xff\xfe"), u16(0)), []uint32{repErrInvalid}},
		{"long name", optGo, join(named(strings.Repeat("v", 5000)), u16(0)), []uint32{repErrInvalid}},
		{"very long name", optGo, join(named(strings.Repeat("v", 1<<20)), u16(0)), []uint32{repErrTooBig}},
		{"a name longer than the data", optGo, join(u32(1<<32-1), []byte("vol")), []uint32{repErrInvalid}},
		{"no data", optGo, nil, []uint32{repErrInvalid}},
		{"more data than said", optGo, join(named("vol"), u16(0), u16(0)), []uint32{repErrInvalid}},
		{"go", optGo, join(named("vol"), u16(0)), []uint32{repInfo, repInfo, repAck}},
	} {
		head := join(be.AppendUint64(nil, magicOption), u32(x.opt), u32(uint32(len(x.data))), x.data)
		if _, err := c.Write(head); err != nil {
			t.Fatalf("%s: %v", x.what, err)
		}
		for _, want := range x.want {
			h := full(20)
			text := full(be.Uint32(h[16:]))
			if be.Uint64(h) != magicOptReply || be.Uint32(h[8:]) != x.opt || be.Uint32(h[12:]) != want {
				t.Fatalf("%s: reply %#x of option %d, want %#x: %q", x.what, be.Uint32(h[12:]), be.Uint32(h[8:]), want, text)
			}
		}
	}
	// An invalid request closes only its own connection.
	if _, err := c.Write(make([]byte, requestLen)); err != nil {
		t.Fatal(err)
	}
	if n, err := c.Read(make([]byte, 1)); n != 0 || !errors.Is(err, io.EOF) {
		t.Errorf("%d, %v", n, err)
	}
	other := open(t, Options{Addr: sock})
	if err := errors.Join(other.ReadAt(t.Context(), make([]byte, 512), 0), other.Close()); err != nil {
		t.Error(err)
	}
}
