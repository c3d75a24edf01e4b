// Package store opens backing stores by URL (block/storeurl). All code that opens a store goes
// through its table of schemes.
package store

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strconv"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/fault"
	"github.com/blockhouse-san/blockhouse/block/file"
	"github.com/blockhouse-san/blockhouse/block/mem"
	"github.com/blockhouse-san/blockhouse/block/nbd"
	"github.com/blockhouse-san/blockhouse/block/storeurl"
)

// Options configures Open. Options in the URL take precedence.
type Options struct {
	BlockSize int // logical block, 512 or 4096; 0 = 512
	// Size is the size of the volume in bytes. A store that has its own size must be at least this
	// large. 0 accepts any size.
	Size  int64
	Cache file.Cache // for file: and block: URLs without cache=
	// New means that the volume is being created. A volatile store (mem:) can be opened only then,
	// because its data is gone by any later open.
	New    bool
	Logger *zap.Logger // nil = none
	Room   *file.Room  // file.Options.Room
	LVM    Volumes     // nil if logical volumes are not available
}

// Volumes opens logical volumes.
type Volumes interface {
	OpenVolume(ctx context.Context, group, volume string, blockSize int) (block.Device, error)
}

// ErrGone means that the data of a volatile store is lost.
var ErrGone = errors.New("the data was held in the memory of a process that has exited")

// reconnect is the default for the reconnect option of NBD stores.
const reconnect = 30 * time.Second

type opener func(ctx context.Context, u *storeurl.URL, o Options) (block.Device, error)

// schemes maps each scheme to the function that opens it.
var schemes map[storeurl.Scheme]opener

func init() {
	schemes = map[storeurl.Scheme]opener{
		storeurl.File: openFile, storeurl.Block: openFile, storeurl.Mem: openMem, storeurl.LVM: openLVM,
		storeurl.NBD: openNBD, storeurl.NBDUnix: openNBD,
		storeurl.Fault: openFault, storeurl.PowerCut: openPowerCut,
	}
}

// Open opens the store for a URL. It ignores the integrity option, which applies to the volume
// (block/integrity).
func Open(ctx context.Context, u *storeurl.URL, o Options) (block.Device, error) {
	if o.Logger == nil {
		o.Logger = zap.NewNop()
	}
	open := schemes[u.Scheme]
	if open == nil {
		return nil, fmt.Errorf("open backing store %s: unknown backing store type", u)
	}
	d, err := open(ctx, u, o)
	if err != nil {
		return nil, err
	}
	if got := d.Info().Size; got < o.Size {
		err := fmt.Errorf("backing store %s is truncated and will not be served: it has %d bytes, "+
			"but the volume needs %d; restore its original size and the missing data",
			u, got, o.Size)
		return nil, errors.Join(err, d.Close())
	}
	return d, nil
}

func openFile(_ context.Context, u *storeurl.URL, o Options) (block.Device, error) {
	st, err := os.Stat(u.Path)
	isDev := err == nil && st.Mode()&fs.ModeDevice != 0 && st.Mode()&fs.ModeCharDevice == 0
	switch {
	case err != nil:
		return nil, fmt.Errorf("open backing store: %w", err)
	case u.Scheme == storeurl.Block && !isDev:
		return nil, fmt.Errorf("open backing store %s: not a block device; for a file, use %s",
			u.Path, storeurl.ForPath(storeurl.File, u.Path))
	case u.Scheme == storeurl.File && !st.Mode().IsRegular():
		return nil, fmt.Errorf("open backing store %s: not a regular file; for a block device, use %s",
			u.Path, storeurl.ForPath(storeurl.Block, u.Path))
	}
	switch u.Opts["cache"] {
	case "direct":
		o.Cache = file.Direct
	case "sync":
		o.Cache = file.Sync
	case "buffered":
		o.Cache = file.Buffered
	}
	return file.Open(u.Path, file.Options{BlockSize: o.BlockSize, Cache: o.Cache, Logger: o.Logger, Room: o.Room,
		Least: o.Size})
}

func openMem(_ context.Context, _ *storeurl.URL, o Options) (block.Device, error) {
	if !o.New {
		return nil, fmt.Errorf("open backing store mem: %w; delete the volume", ErrGone)
	}
	bs := o.BlockSize
	if bs == 0 {
		bs = 512
	}
	return mem.New(o.Size, bs)
}

func openLVM(ctx context.Context, u *storeurl.URL, o Options) (block.Device, error) {
	if o.LVM == nil {
		return nil, fmt.Errorf("open backing store %s: this process cannot open LVM logical volumes", u)
	}
	return o.LVM.OpenVolume(ctx, u.Group, u.Volume, o.BlockSize)
}

func openNBD(ctx context.Context, u *storeurl.URL, o Options) (block.Device, error) {
	n := nbd.Options{Network: "tcp", Addr: u.Addr, Export: u.Export, BlockSize: o.BlockSize, Logger: o.Logger,
		Reconnect: reconnect, Least: o.Size}
	if u.Scheme == storeurl.NBDUnix {
		n.Network, n.Addr = "unix", u.Path
	}
	if v := u.Opts["reconnect"]; v != "" {
		d, err := time.ParseDuration(v)
		if err != nil {
			return nil, fmt.Errorf("open backing store %s: %w", u, err)
		}
		n.Reconnect = d
	}
	return nbd.Open(ctx, n)
}

func openFault(ctx context.Context, u *storeurl.URL, o Options) (block.Device, error) {
	var rules []fault.Rule
	if len(u.Opts) > 0 {
		r, err := rule(u)
		if err != nil {
			return nil, fmt.Errorf("open backing store %s: %w", u, err)
		}
		rules = append(rules, r)
	}
	d, err := Open(ctx, u.Inner, o)
	if err != nil {
		return nil, err
	}
	o.Logger.Warn("this backing store injects faults and is only for testing", zap.String("store", u.String()))
	return fault.New(d, rules...), nil
}

// rule builds a fault injection rule from the URL's options.
func rule(u *storeurl.URL) (r fault.Rule, err error) {
	num := func(k string) int64 {
		v := u.Opts[k]
		if v == "" {
			return 0
		}
		n, e := strconv.ParseInt(v, 10, 64)
		err = errors.Join(err, e)
		return n
	}
	r.Off, r.Len, r.Skip, r.Times = num("off"), num("len"), int(num("skip")), int(num("times"))
	if v := u.Opts["delay"]; v != "" {
		var e error
		r.Delay, e = time.ParseDuration(v)
		err = errors.Join(err, e)
	}
	r.Corrupt = u.Opts["corrupt"] == "yes"
	switch u.Opts["err"] {
	case "io":
		r.Err = fmt.Errorf("%w: injected", block.ErrMedium)
	case "nospace":
		r.Err = fmt.Errorf("%w: injected", block.ErrNoSpace)
	case "checksum":
		r.Err = fmt.Errorf("%w: injected", block.ErrChecksum)
	}
	names := map[string]fault.Op{"read": fault.Read, "write": fault.Write, "flush": fault.Flush, "unmap": fault.Unmap,
		"zeroes": fault.Zeroes, "extents": fault.Extents, "any": fault.Any, "": fault.Any}
	for w := range strings.SplitSeq(u.Opts["on"], "+") {
		r.Ops |= names[w]
	}
	if err == nil && r.Err == nil && r.Delay == 0 && !r.Corrupt {
		err = errors.New("a fault rule needs err=, delay= or corrupt=yes")
	}
	return r, err
}

func openPowerCut(ctx context.Context, u *storeurl.URL, o Options) (block.Device, error) {
	d, err := Open(ctx, u.Inner, o)
	if err != nil {
		return nil, err
	}
	o.Logger.Warn("this backing store loses unflushed writes when the process exits and is only for testing",
		zap.String("store", u.String()))
	return fault.NewPowerCut(d), nil
}
