package nbd

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// TestUnmapFrees checks on third-party servers that Unmap frees space and never allocates any.
func TestUnmapFrees(t *testing.T) {
	t.Parallel()
	const size, written = 64 << 20, 4 << 20
	for name, x := range map[string]struct {
		program string
		args    func(dir, disk, sock string) []string
		export  string
		frees   bool
	}{
		// Its WRITE_ZEROES writes every block, and it does not report holes.
		"nbd-server": {"nbd-server", func(dir, disk, sock string) []string {
			conf := filepath.Join(dir, "conf")
			text := fmt.Sprintf("[generic]\nunixsock = %s\nlistenaddr = 127.0.0.1\nport = %d\n"+
				"[disk]\nexportname = %s\ntrim = true\nflush = true\nfua = true\n", sock, testproc.FreePort(t), disk)
			if err := os.WriteFile(conf, []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
			return []string{"-d", "-C", conf, "-p", filepath.Join(dir, "pid")}
		}, "disk", true},
		"qemu-nbd": {"qemu-nbd", func(_, disk, sock string) []string {
			return []string{"-t", "-k", sock, "-f", "raw", "-x", "disk", "--discard=unmap", disk}
		}, "disk", true},
		"qemu-nbd that ignores it": {"qemu-nbd", func(_, disk, sock string) []string {
			return []string{"-t", "-k", sock, "-f", "raw", "-x", "disk", "--discard=ignore", disk}
		}, "disk", false},
		"nbdkit": {"nbdkit", func(_, disk, sock string) []string {
			return []string{"-f", "-U", sock, "file", disk}
		}, "", true},
		"nbdkit, simple replies": {"nbdkit", func(_, disk, sock string) []string {
			return []string{"-f", "--no-sr", "-U", sock, "file", disk}
		}, "", true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			testproc.Need(t, x.program)
			dir, err := os.MkdirTemp("", "nbd") // a socket path must be short
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { os.RemoveAll(dir) })
			disk, sock := filepath.Join(dir, "disk"), filepath.Join(dir, "s")
			if err := errors.Join(os.WriteFile(disk, nil, 0o600), os.Truncate(disk, size)); err != nil {
				t.Fatal(err)
			}
			testproc.Start(t, testproc.Spec{Name: x.program, Args: append([]string{x.program}, x.args(dir, disk, sock)...)})
			var c *Client
			for k := 0; c == nil; k++ { // nbd-server -d serves only the first connection
				if c, err = Open(t.Context(), Options{Network: "unix", Addr: sock, Export: x.export}); err != nil {
					c = nil
					if k == 6000 || !errors.Is(err, block.ErrUnreachable) {
						t.Fatal(err)
					}
					time.Sleep(10 * time.Millisecond)
				}
			}
			defer c.Close()
			used := func() int64 {
				var st unix.Stat_t
				if err := errors.Join(c.Flush(t.Context()), unix.Stat(disk, &st)); err != nil {
					t.Fatal(err)
				}
				return st.Blocks * 512
			}

			if err := c.WriteAt(t.Context(), bytes.Repeat([]byte{7}, written), 0, 0); err != nil {
				t.Fatal(err)
			}
			before := used()
			if err := c.Unmap(t.Context(), 0, size); err != nil {
				t.Fatal(err)
			}
			if after := used(); after > before || x.frees && after > written/4 {
				t.Errorf("%d KiB in use, %d before all was unmapped", after>>10, before>>10)
			}
			p := make([]byte, written)
			if err := c.ReadAt(t.Context(), p, 0); err != nil || c.Info().Caps.UnmapZeroes &&
				!bytes.Equal(p, make([]byte, written)) {
				t.Errorf("zeroes are promised and not read: %v", err)
			}
		})
	}
}

// TestUnmapFillsNoHoles checks that Unmap writes zeroes only where the server has kept data.
func TestUnmapFillsNoHoles(t *testing.T) {
	t.Parallel()
	s := newServer(t, 1<<20)
	s.holes = true
	c := open(t, Options{Addr: s.sock})
	defer c.Close()
	if err := c.WriteAt(t.Context(), bytes.Repeat([]byte{7}, 8*page), 0, 0); err != nil {
		t.Fatal(err)
	}
	if err := c.Unmap(t.Context(), 512, 1<<20-512); err != nil {
		t.Fatal(err)
	}
	got := make([]byte, 1<<20)
	if err := c.ReadAt(t.Context(), got, 0); err != nil || !bytes.Equal(got[:512], bytes.Repeat([]byte{7}, 512)) ||
		len(bytes.Trim(got[512:], "\x00")) > 0 {
		t.Errorf("the part of a page: %v", err)
	}
	if n := s.pages(); n != 1 {
		t.Errorf("%d pages in use, want the one that was unmapped in part", n)
	}

	// If the server does not support TRIM, the client does not send it and the store is not thin.
	s = newServer(t, 1<<20)
	s.flags &^= xTrim
	d := open(t, Options{Addr: s.sock})
	defer d.Close()
	if err := d.Unmap(t.Context(), 0, 1<<20); err != nil || d.Info().Caps.Thin || s.pages() != 0 {
		t.Errorf("without TRIM: %v, thin %v, %d pages in use", err, d.Info().Caps.Thin, s.pages())
	}
}

// TestLimits checks that the client copes with a server that limits request sizes or rejects
// commands.
func TestLimits(t *testing.T) {
	t.Parallel()
	const size = 80 << 20
	s := newServer(t, size)
	s.holes, s.most = true, 32<<20
	c := open(t, Options{Addr: s.sock})
	defer c.Close()
	if err := errors.Join(c.WriteAt(t.Context(), []byte(strings.Repeat("x", 4096)), 70<<20, 0),
		c.Unmap(t.Context(), 0, size), c.WriteZeroes(t.Context(), 0, size, block.FUA)); err != nil {
		t.Error(err)
	}
	s.set(func(cmd uint16, _ uint64) (uint32, bool) {
		return map[uint16]uint32{cmdWriteZeroes: 95, cmdTrim: 95}[cmd], false
	})
	if err := errors.Join(c.WriteAt(t.Context(), []byte(strings.Repeat("x", 4096)), 4096, 0),
		c.Unmap(t.Context(), 0, 1<<20), c.WriteZeroes(t.Context(), 1<<20, 1<<20, block.FUA)); err != nil {
		t.Error(err)
	}
	got := make([]byte, 2<<20)
	if err := c.ReadAt(t.Context(), got, 0); err != nil || len(bytes.Trim(got, "\x00")) > 0 {
		t.Errorf("zeroes by plain writes: %v", err)
	}
}

// TestServerUpgraded checks a server that returns with different features for the same export.
func TestServerUpgraded(t *testing.T) {
	t.Parallel()
	const more = 1 << 11 // a flag that this client does not know
	full := uint16(xHasFlags | xFlush | xFUA | xTrim | xWriteZeroes)
	for name, x := range map[string]struct {
		flags uint16
		holes bool
	}{
		"another context id":         {full, true},
		"a new flag":                 {full | more, true},
		"FUA is no longer supported": {full &^ xFUA, true},
		"no zeroes, no TRIM":         {full &^ (xWriteZeroes | xTrim), true},
		"no structured replies":      {full, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ctx := t.Context()
			s := newServer(t, 1<<20)
			s.holes = true
			c := open(t, Options{Addr: s.sock, Reconnect: 20 * time.Second})
			defer c.Close()
			p := bytes.Repeat([]byte{7}, 4096)
			if err := errors.Join(c.WriteAt(ctx, p, 0, 0), c.Flush(ctx)); err != nil {
				t.Fatal(err)
			}
			s.down()
			for connected := true; connected; {
				c.mu.Lock()
				connected = c.mu.conn != nil
				c.mu.Unlock()
			}
			s.mu.Lock()
			s.flags, s.holes = x.flags, x.holes
			s.mu.Unlock()
			s.up()

			got := make([]byte, 4096)
			if err := c.ReadAt(ctx, got, 0); err != nil || !bytes.Equal(got, p) {
				t.Fatalf("read: %v", err)
			}
			if err := c.WriteAt(ctx, p, 8192, block.FUA); err != nil {
				t.Error(err)
			}
			if x.flags&xFUA == 0 && s.count(cmdFlush) != 2 {
				t.Errorf("%d flushes: a durable write needs one where there is no FUA", s.count(cmdFlush))
			}
			_, err := c.Extents(ctx, 0, 1<<20)
			if err := errors.Join(err, c.Unmap(ctx, 0, 4096), c.WriteZeroes(ctx, 4096, 4096, 0), c.Flush(ctx),
				c.Failed()); err != nil {
				t.Error(err)
			}
			if err := c.ReadAt(ctx, got, 0); err != nil || !bytes.Equal(got, make([]byte, 4096)) {
				t.Errorf("unmapped blocks read as zeroes before, and have to now: %v", err)
			}
		})
	}
}
