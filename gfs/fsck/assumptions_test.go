package fsck_test

import (
	"errors"
	"os"
	"testing"

	"github.com/blockhouse-san/blockhouse/gfs/disk"
	"github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/gfs/fsck"
	"github.com/blockhouse-san/blockhouse/gfs/gfstest"
	"github.com/blockhouse-san/blockhouse/gfs/grow"
	"github.com/blockhouse-san/blockhouse/gfs/journal"
	"github.com/blockhouse-san/blockhouse/gfs/mkfs"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
)

// open opens a filesystem and returns a copy of its rindex.
func open(t *testing.T, d journal.Device) (*fs.FS, []ondisk.Rindex) {
	t.Helper()
	f, err := fs.Open(d)
	if err != nil {
		t.Fatal(err)
	}
	rgs, err := f.RGs()
	if err != nil {
		t.Fatal(err)
	}
	return f, append([]ondisk.Rindex(nil), rgs...)
}

func wantClean(t *testing.T, d journal.Device) {
	t.Helper()
	if res, lines := check(t, d, false); res.Problems != 0 {
		t.Errorf("%+v\n%s", res, lines)
	}
}

func setRindexSize(t *testing.T, d journal.Device, f *fs.FS, size int) {
	t.Helper()
	edit(t, d, f, sysfile(t, f, "rindex").Num.Addr, field(t, ondisk.TypeDI, "di_size", uint64(size)))
}

// The kernel leaves all counters unchanged when it unlinks a file that is still open.
func TestADeletedOpenFileIsNotDamage(t *testing.T) {
	t.Parallel()
	d := gfstest.Open(t, gfstest.Load(t, gfstest.Clean4096))
	f, _ := open(t, d)
	addr := lookup(t, f, "f100000").Num.Addr
	removeEntry(t, d, f, lookup(t, f), "f100000", true)
	edit(t, d, f, addr, field(t, ondisk.TypeDI, "di_nlink", 0))
	setState(t, d, f, addr, ondisk.Unlinked)
	wantClean(t, d)
}

func TestAReusedDiskIsNotWritten(t *testing.T) {
	t.Parallel()
	const size = 64 << 20
	path := gfstest.Make(t, size, mkfs.Config{})
	for _, c := range []struct {
		name, magic     string
		at              int64
		wipeSuper, keep bool
		want            error
	}{
		{name: "XFS", magic: "XFSB", wipeSuper: true, want: fsck.ErrForeign},
		{name: "LUKS that has left the superblock", magic: "LUKS\xba\xbe", want: fsck.ErrForeign},
		{name: "LVM that has left the superblock", magic: "LVM2 001", at: 512 + 24, want: fsck.ErrForeign},
		{name: "RAID that has left the superblock", magic: "\xfc\x4e\x2b\xa9", at: 4096, want: fsck.ErrForeign},
		{name: "Btrfs", magic: "_BHRfS_M", at: 65536 + 64, wipeSuper: true, want: fsck.ErrForeign},
		{name: "an SBD device", magic: "SBD_SBD_", wipeSuper: true, want: fsck.ErrForeign},
		{name: "RAID with its superblock at the end", magic: "\xfc\x4e\x2b\xa9", at: size - 8192, wipeSuper: true,
			want: fsck.ErrForeign},
		{name: "old RAID behind an intact filesystem", magic: "\xfc\x4e\x2b\xa9", at: size - 8192},
		{name: "the backup of an old GPT", magic: "EFI PART", at: size - 512, wipeSuper: true},
		{name: "no signature, unattended", wipeSuper: true, keep: true, want: fsck.ErrSuperblock},
	} {
		reused := disk.NewOverlay(gfstest.Open(t, path))
		if c.wipeSuper {
			f, _ := open(t, reused)
			edit(t, reused, f, f.Geometry().SBBlock(), func(b []byte) { clear(b) })
		}
		if _, err := reused.WriteAt([]byte(c.magic), c.at); err != nil {
			t.Fatal(err)
		}
		writes := disk.NewOverlay(reused)
		_, err := fsck.Check(t.Context(), writes, fsck.Config{Repair: true, KeepSuperblock: c.keep})
		if !errors.Is(err, c.want) || c.want != nil && writes.Pages() > 0 {
			t.Errorf("%s: error %v after %d written pages, want %v", c.name, err, writes.Pages(), c.want)
		}
		for _, cfg := range []fsck.Config{{}, {Repair: true, IgnoreSignatures: true}} {
			if _, err := fsck.Check(t.Context(), writes, cfg); err != nil {
				t.Errorf("%s, with Repair %v: %v", c.name, cfg.Repair, err)
			}
		}
	}
}

// grown returns a filesystem whose last two resource groups are empty, and come from two growths.
func grown(t *testing.T) gfstest.File {
	t.Helper()
	path := gfstest.Load(t, gfstest.Clean4096)
	var d gfstest.File
	for _, mb := range []int64{140, 200} {
		if err := os.Truncate(path, mb<<20); err != nil {
			t.Fatal(err)
		}
		d = gfstest.Open(t, path)
		f, _ := open(t, d)
		plan, err := grow.Plan(f, mkfs.Align{})
		if err == nil {
			err = grow.Grow(d, f, plan)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	return d
}

func TestAShortRindexLosesNoFile(t *testing.T) {
	t.Parallel()
	d := grown(t)
	f, rgs := open(t, d)
	file := lookup(t, f, "f4096").Num.Addr
	di, err := f.Block(file)
	if err != nil {
		t.Fatal(err)
	}
	at, to := lastPointer(di), rgs[len(rgs)-1].Data0+100
	data, err := f.Block(get64(di, at))
	if err != nil {
		t.Fatal(err)
	}
	edit(t, d, f, to, func(b []byte) { copy(b, data) })
	edit(t, d, f, file, func(b []byte) { put64(b, at, to) })
	check(t, d, true) // corrects the bitmaps
	had := filesOf(t, d)

	for _, missing := range []int{40, ondisk.RindexSize, 2 * ondisk.RindexSize} {
		short := disk.NewOverlay(d)
		f, _ := open(t, short)
		setRindexSize(t, short, f, len(rgs)*ondisk.RindexSize-missing)
		repairKeeps(t, short, had)
		if _, after := open(t, short); len(after) != len(rgs) {
			t.Errorf("without %d bytes: %d resource groups after the repair, want %d", missing, len(after), len(rgs))
		}
	}

	setRindexSize(t, d, f, (len(rgs)-1)*ondisk.RindexSize)
	last := rgs[len(rgs)-1].Addr
	edit(t, d, f, last, func(b []byte) { b[31] ^= 1 }) // a wrong counter and checksum
	repairKeeps(t, disk.NewOverlay(d), had)

	edit(t, d, f, last, func(b []byte) { clear(b) })
	writes := disk.NewOverlay(d)
	if _, err := fsck.Check(t.Context(), writes, fsck.Config{Repair: true}); !errors.Is(err, fsck.ErrLostGroups) || writes.Pages() > 0 {
		t.Errorf("without the header: error %v after %d written pages", err, writes.Pages())
	}
	if _, err := fsck.Check(t.Context(), writes, fsck.Config{Repair: true, DiscardLostGroups: true}); err != nil {
		t.Fatal(err)
	}
	wantClean(t, writes)
}

// One damaged pointer must not make the groups of an earlier, larger filesystem part of this one.
func TestAnEarlierFilesystemIsNotAdopted(t *testing.T) {
	t.Parallel()
	d := grown(t)
	_, earlier := open(t, d)
	present, err := os.ReadFile(gfstest.Load(t, gfstest.Clean4096))
	if err != nil {
		t.Fatal(err)
	}
	_, rgs := open(t, gfstest.Open(t, gfstest.Load(t, gfstest.Clean4096)))
	if _, err := d.WriteAt(present[:fs.End(rgs)<<12], 0); err != nil {
		t.Fatal(err)
	}
	f, _ := open(t, d)
	had := filesOf(t, d)
	edit(t, d, f, lookup(t, f, "f4096").Num.Addr, func(b []byte) { put64(b, lastPointer(b), earlier[len(rgs)].Data0) })
	check(t, d, true)
	if _, after := open(t, d); len(after) != len(rgs) || len(had.Lost(filesOf(t, d), nil)) != 1 {
		t.Errorf("%d resource groups, want %d; damaged files: %v", len(after), len(rgs), had.Lost(filesOf(t, d), nil))
	}
}

// An interrupted growth leaves the headers of groups that the filesystem has never used.
func TestUnusedGroupsAreNotAdopted(t *testing.T) {
	t.Parallel()
	d := grown(t)
	f, rgs := open(t, d)
	setRindexSize(t, d, f, (len(rgs)-1)*ondisk.RindexSize+40)
	repairKeeps(t, d, filesOf(t, d))
	f, _ = open(t, d)
	if got, want := sysfile(t, f, "rindex").Size, uint64(len(rgs)-1)*ondisk.RindexSize; got != want {
		t.Errorf("the rindex has %d bytes, want %d", got, want)
	}
}

func TestTheLockProtocolOfAnInterruptedPeerIsRestored(t *testing.T) {
	t.Parallel()
	d := gfstest.Open(t, gfstest.Make(t, 64<<20, mkfs.Config{}))
	for _, manager := range []string{"dlm", "nolock"} {
		for _, damaged := range []bool{false, true} {
			f, _ := open(t, d)
			edit(t, d, f, f.Geometry().SBBlock(), func(b []byte) {
				copy(b[96:], "fsck_"+manager+"\x00\x00\x00\x00")
				if damaged {
					clear(b[:4])
				}
			})
			res, _ := check(t, d, true)
			f, _ = open(t, d)
			if got := ondisk.CString(f.Super.LockProto[:]); res.Problems == 0 || got != "lock_"+manager {
				t.Errorf("fsck_%s, damaged superblock %v: %d problems and the protocol %q", manager, damaged, res.Problems, got)
			}
		}
	}
}
