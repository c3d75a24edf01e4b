package reservation

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/internal/kernel/sgio"
	"github.com/blockhouse-san/blockhouse/scsi"
)

// sgTimeout limits one command. After the timeout the kernel aborts the command and the call
// returns.
const sgTimeout = 10 * time.Second

// kernel is one path to a disk that is attached to this node's kernel.
type kernel struct{ f *os.File }

func openKernel(name string) (*disk, error) {
	real, err := filepath.EvalSymlinks(name)
	if err != nil {
		return nil, err
	}
	paths, err := underlyingDisks("/sys/block", filepath.Base(real))
	if err != nil {
		return nil, err
	}
	d := &disk{name: name}
	for _, p := range paths {
		f, err := os.OpenFile(filepath.Join("/dev", p), os.O_RDWR|unix.O_NONBLOCK, 0)
		if err != nil {
			return nil, errors.Join(err, d.close())
		}
		d.paths = append(d.paths, kernel{f})
	}
	return d, nil
}

// underlyingDisks returns the disks beneath a device-mapper device, which for dm-multipath are its
// paths. For any other device it returns the device itself.
func underlyingDisks(sys, dev string) ([]string, error) {
	if !strings.HasPrefix(dev, "dm-") {
		return []string{dev}, nil
	}
	l, err := os.ReadDir(filepath.Join(sys, dev, "slaves"))
	if err != nil {
		return nil, err
	}
	var out []string
	for _, e := range l {
		below, err := underlyingDisks(sys, e.Name())
		if err != nil {
			return nil, err
		}
		out = append(out, below...)
	}
	if len(out) == 0 {
		return nil, fmt.Errorf("multipath device %s has no paths", dev)
	}
	return out, nil
}

func (k kernel) exec(ctx context.Context, c *scsi.CDB, out, in []byte) (int, error) {
	if ctx.Err() != nil {
		return 0, context.Cause(ctx)
	}
	a, err := sgio.Do(k.f, c.Bytes(), out, in, sgTimeout)
	if err != nil {
		return 0, err
	}
	r := initiator.Result{Status: scsi.Status(a.Status), Sense: a.Sense}
	return a.N, r.Err()
}

func (k kernel) close() error { return k.f.Close() }
