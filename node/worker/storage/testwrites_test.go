package storage

import (
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/volume/volumedir"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

func TestFailedTestWritesAreReported(t *testing.T) {
	t.Parallel()
	format := uint32(clusterformat.DiskTests)
	f := &diskTestFeature{clock: env.Real{}, format: func() uint32 { return format }}
	reported := func() string {
		var d ipc.StorageDetail
		f.report(&d)
		return string(d.Said[ipc.DiskTestFeature])
	}
	for _, c := range []struct {
		err  error
		want string
	}{
		{syscall.EIO, "input/output error"}, {nil, ""}, {syscall.EROFS, "read-only"}, {syscall.ENOSPC, ""}, {syscall.ENOENT, ""},
		{fmt.Errorf("disk: %w", volumedir.ErrUnmounted), ""},
	} {
		f.write = func() error { return c.err }
		f.test()
		if got := reported(); !strings.Contains(got, c.want) || (got == "") != (c.want == "") {
			t.Errorf("after %v, the report is %q, want %q", c.err, got, c.want)
		}
	}

	f.running.Store(new(f.clock.Now().Add(-time.Second)))
	if got := reported(); got != "" {
		t.Errorf("a slow write is reported: %s", got)
	}
	f.running.Store(new(f.clock.Now().Add(-diskTestLimit)))
	if got := reported(); !strings.Contains(got, "no response") {
		t.Errorf("the report of a hung write is %q", got)
	}
	format--
	if got := reported(); got != "" {
		t.Errorf("format %d has the report %s", format, got)
	}
}
