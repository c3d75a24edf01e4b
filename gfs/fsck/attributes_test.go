package fsck_test

import (
	"bytes"
	"maps"
	"slices"
	"testing"

	"github.com/blockhouse-san/blockhouse/gfs/disk"
	"github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/gfs/gfstest"
	"github.com/blockhouse-san/blockhouse/gfs/gfstest/populate"
	"github.com/blockhouse-san/blockhouse/gfs/journal"
	"github.com/blockhouse-san/blockhouse/gfs/mkfs"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
)

// TestOneAttribute checks that only the damaged attribute is lost. If that attribute was the ACL,
// or may have been, only the owner keeps access, because the group bits held the ACL mask.
func TestOneAttribute(t *testing.T) {
	t.Parallel()
	base := gfstest.Open(t, gfstest.Make(t, 64<<20, mkfs.Config{}))
	if err := populate.Shapes(base, 1, 1700000000); err != nil {
		t.Fatal(err)
	}
	const (
		first  = ondisk.MetaHeaderSize // the ACL
		second = first + 80            // user.large
		acl    = "posix_acl_access"
		large  = "large"
	)
	for _, x := range []struct {
		name string
		do   func(d journal.Device, f *fs.FS, ea uint64)
		left []string
		mode uint32
	}{
		{"a block of the neighbour's value", func(d journal.Device, f *fs.FS, ea uint64) {
			b, err := f.Block(ea)
			if err != nil {
				t.Fatal(err)
			}
			edit(t, d, f, get64(b, second+ondisk.EAHeaderSize+8), func(b []byte) { clear(b) })
		}, []string{acl}, 0o660},
		{"the neighbour's header", func(d journal.Device, f *fs.FS, ea uint64) {
			edit(t, d, f, ea, func(b []byte) { clear(b[second : second+ondisk.EAHeaderSize]) })
		}, []string{acl}, 0o660},
		{"the length of the access list", func(d journal.Device, f *fs.FS, ea uint64) {
			edit(t, d, f, ea, func(b []byte) { b[first+3] ^= 0x40 })
		}, []string{acl, large}, 0o660},
		{"the mark of the last one", func(d journal.Device, f *fs.FS, ea uint64) {
			edit(t, d, f, ea, func(b []byte) { b[second+10] ^= ondisk.EAFlagLast })
		}, []string{acl, large}, 0o660},
		{"the access list", func(d journal.Device, f *fs.FS, ea uint64) {
			edit(t, d, f, ea, func(b []byte) { clear(b[first:second]) })
		}, []string{large}, 0o600},
		{"the whole block", func(d journal.Device, f *fs.FS, ea uint64) {
			edit(t, d, f, ea, func(b []byte) { clear(b) })
		}, nil, 0o600},
	} {
		t.Run(x.name, func(t *testing.T) {
			d := disk.NewOverlay(base)
			f, err := fs.Open(d)
			if err != nil {
				t.Fatal(err)
			}
			x.do(d, f, lookup(t, f, "shapes", "listed3").Eattr)
			res, lines := check(t, d, true)
			if again, more := check(t, d, false); res.Problems == 0 || again.Problems != 0 {
				t.Errorf("%+v, then %+v\n%s\n%s", res, again, lines, more)
			}
			f.Drop()
			ip := lookup(t, f, "shapes", "listed3")
			got := map[string][]byte{}
			if err := ip.EachEA(func(name string, value []byte) error {
				got[name[1+bytes.IndexByte([]byte(name), '.'):]] = bytes.Clone(value)
				return nil
			}); err != nil {
				t.Fatal(err)
			}
			if names := slices.Sorted(maps.Keys(got)); !slices.Equal(names, slices.Sorted(slices.Values(x.left))) ||
				ip.Mode&0o7777 != x.mode {
				t.Errorf("attributes %q, mode %o\n%s", names, ip.Mode, lines)
			}
			if v, ok := got[acl]; ok && !bytes.Equal(v, populate.ACL) {
				t.Errorf("the access list is %x", v)
			}
		})
	}
}

func get64(b []byte, off int) (v uint64) {
	for _, x := range b[off : off+8] {
		v = v<<8 | uint64(x)
	}
	return v
}
