package mkfs

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
)

// Config holds the caller's options. A zero field selects the default.
type Config struct {
	BlockSize int    // bytes; 0 = from the topology, else 4096
	Blocks    uint64 // size of the filesystem in blocks; 0 = the whole device
	Journals  int    // default 1
	JournalMB int    // 8..1024; 0 = by the size of the device
	RGMB      int    // 32..2048; default 256
	QuotaMB   int    // 1..64; size of each quota_change file; default 1
	LockProto string // default lock_dlm
	LockTable string
	UUID      [16]byte // default random
	Format    uint32   // 1801 or 1802; default 1802

	NoAlign       bool
	SUnit, SWidth uint64 // bytes; set both or neither

	Now  int64         // Unix time in seconds, for all inodes; default now
	Rand func() uint32 // start sequence of each journal; nil = 0
}

// Topology holds a device's preferred I/O sizes, in bytes. Zero means unknown, and all values are
// zero for a file.
type Topology struct {
	Logical, Physical int
	MinIO, OptIO      int
}

// Defaults.
const (
	DefaultBlock   = 4096
	DefaultRGMB    = 256
	DefaultQuotaMB = 1
	// GrowRGMB is the target resource group size that gfs2_grow uses.
	GrowRGMB = 2048
)

// Error describes an input that mkfs rejects. Msg matches the message of mkfs.gfs2 if there is one.
// Hint suggests what to type instead.
type Error struct {
	Msg  string
	Hint string
}

func (e *Error) Error() string { return e.Msg }

func refuse(hint, format string, a ...any) error {
	return &Error{Msg: fmt.Sprintf(format, a...), Hint: hint}
}

// ErrNoFit means that the device is too small for the requested filesystem.
var ErrNoFit = errors.New("gfs2 will not fit on this device.")

// CheckLocking validates the lock protocol and lock table with the same rules as mount.
func CheckLocking(proto, table string) error {
	switch proto {
	case "lock_nolock":
		return nil
	case "lock_dlm":
	case "lock_gulm":
		return refuse("lock_gulm has not been available in any kernel since 2008: use -p lock_dlm",
			"Invalid lock protocol: %s", proto)
	default:
		return refuse("use -p lock_dlm (shared) or -p lock_nolock (one node only)", "Invalid lock protocol: %s", proto)
	}
	if table == "" {
		return refuse("use -t CLUSTER:FSNAME, or -p lock_nolock for a single-node filesystem", "No lock table specified.")
	}
	return CheckLockTable(table)
}

// CheckLockTable validates that table has the form CLUSTER:FSNAME.
func CheckLockTable(table string) error {
	bad := func(what string) error {
		return refuse("use CLUSTER:FSNAME with only letters, digits, - and _; "+
			"CLUSTER can have up to 32 characters and FSNAME up to 30", "Invalid lock table: %s", what)
	}
	for _, r := range table {
		ok := r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' || r >= '0' && r <= '9' || r == '-' || r == '_' || r == ':'
		if !ok {
			return bad(fmt.Sprintf("invalid character '%c'", r))
		}
	}
	cluster, fs, ok := strings.Cut(table, ":")
	switch {
	case !ok:
		return bad("missing colon")
	case cluster == "":
		return bad("cluster name is missing")
	case len(cluster) > 32:
		return bad("cluster name is too long")
	case strings.Contains(fs, ":"):
		return bad("contains more than one colon")
	case fs == "":
		return bad("file system name is missing")
	case len(fs) > 30:
		return bad("file system name is too long")
	}
	return nil
}

// Check validates all options that do not depend on the device.
func (c Config) Check() error {
	if c.LockProto == "" {
		c.LockProto = "lock_dlm"
	}
	if err := CheckLocking(c.LockProto, c.LockTable); err != nil {
		return err
	}
	switch {
	case c.BlockSize != 0 && (c.BlockSize < 512 || c.BlockSize > maxBlock() || c.BlockSize&(c.BlockSize-1) != 0):
		return refuse("", "Block size must be a power of two between 512 and %d", maxBlock())
	case c.RGMB != 0 && (c.RGMB < ondisk.MinRGMB || c.RGMB > ondisk.MaxRGMB):
		return refuse("-r takes 32 to 2048 megabytes", "Bad resource group size")
	case c.Journals < 0:
		return refuse("", "Number of journals cannot be negative: %d", c.Journals)
	case c.JournalMB != 0 && (c.JournalMB < ondisk.MinJournalMB || c.JournalMB > ondisk.MaxJournalMB):
		return refuse("-J takes 8 to 1024 megabytes", "Bad journal size")
	case c.QuotaMB != 0 && (c.QuotaMB < 1 || c.QuotaMB > 64):
		return refuse("-c takes 1 to 64 megabytes", "Bad quota change size")
	case (c.SUnit == 0) != (c.SWidth == 0):
		return refuse("use -o sunit=BYTES,swidth=BYTES", "Stripe unit and stripe width must be specified together")
	case c.Format != 0 && c.Format != ondisk.Format1801 && c.Format != ondisk.Format1802:
		return refuse("-o format takes 1801 or 1802", "Invalid filesystem format: %d", c.Format)
	}
	return nil
}

func maxBlock() int { return min(os.Getpagesize(), ondisk.MaxBlock) }

// RG is a planned resource group.
type RG struct {
	ondisk.Rindex
	Skip    uint32
	Journal int // number of the journal inside, -1 = none
}

// Layout is the planned layout of a filesystem.
type Layout struct {
	Config
	Geom      ondisk.Geometry
	DevBlocks uint64 // blocks that the plan may use
	FSBlocks  uint64 // one past the last block in use
	JBlocks   uint64 // data blocks of one journal
	Align     Align
	RGs       []RG
}

// Align is the alignment rule for resource groups. Base is the stripe width and Off is the stripe
// unit, both in blocks. If both are 0, groups are not aligned.
type Align struct{ Base, Off uint64 }

func roundUp(n, to uint64) uint64 {
	if to == 0 {
		return n
	}
	return (n + to - 1) / to * to
}

// Addr rounds the start of a resource group up to the stripe unit.
func (a Align) Addr(n uint64) uint64 { return roundUp(n, a.Off) }

// Len rounds the length of a resource group up to whole stripes and adds one stripe unit, so that
// successive headers land on successive disks.
func (a Align) Len(n uint64) uint64 { return roundUp(n, a.Base) + a.Off }

// ChooseBlockSize returns the block size that mkfs.gfs2 ≥ 3.3 selects for a topology. That is the
// optimal I/O size or the physical sector size if it is a valid block size of at least 4096, and
// otherwise 4096.
func ChooseBlockSize(t Topology) int {
	page := maxBlock()
	pow2 := func(n int) bool { return n >= DefaultBlock && n <= page && n&(n-1) == 0 }
	switch {
	case pow2(t.OptIO) && t.OptIO >= t.MinIO:
		return t.OptIO
	case pow2(t.Physical):
		return t.Physical
	}
	return DefaultBlock
}

func chooseAlign(c Config, t Topology, bs uint64) (Align, error) {
	switch {
	case c.NoAlign:
		return Align{}, nil
	case c.SUnit != 0:
		if c.SUnit%bs != 0 {
			return Align{}, refuse("", "Stripe unit (%d) must be a multiple of block size (%d)", c.SUnit, bs)
		}
		if c.SWidth%c.SUnit != 0 {
			return Align{}, refuse("", "Stripe width (%d) must be a multiple of stripe unit (%d)", c.SWidth, c.SUnit)
		}
		return Align{Base: c.SWidth / bs, Off: c.SUnit / bs}, nil
	case t.MinIO > t.Physical && t.OptIO > t.Physical && t.OptIO%t.MinIO == 0 && uint64(t.MinIO)%bs == 0:
		return Align{Base: uint64(t.OptIO) / bs, Off: uint64(t.MinIO) / bs}, nil
	}
	return Align{}, nil
}

// defaultJournalMB returns the default journal size as mkfs.gfs2 computes it from the number of
// device blocks per journal. The result is never below the minimum journal size.
func defaultJournalMB(blocks uint64, bs int) (int, bool) {
	if blocks < 2*(ondisk.MinJournalMB<<20)/uint64(bs) {
		return 0, false
	}
	const k = 1024
	journal := uint64(256 * k)
	for _, s := range []struct{ below, blocks uint64 }{
		{128 * k, 2 * k}, {512 * k, 4 * k}, {2048 * k, 8 * k}, {4096 * k, 16 * k}, {262144 * k, 32 * k}, {2621440 * k, 128 * k},
	} {
		if blocks < s.below {
			journal = s.blocks
			break
		}
	}
	return max(int(journal*uint64(bs)>>20), ondisk.MinJournalMB), true
}

// Plan computes the layout of a filesystem on a device of size bytes. It does no I/O.
func Plan(c Config, size int64, t Topology) (*Layout, error) {
	if err := c.Check(); err != nil {
		return nil, err
	}
	if c.BlockSize == 0 {
		c.BlockSize = ChooseBlockSize(t)
	}
	if c.BlockSize < t.Logical {
		return nil, refuse("", "Error: Block size %d is less than minimum logical block size (%d).", c.BlockSize, t.Logical)
	}
	if c.Journals == 0 {
		c.Journals = 1
	}
	if c.RGMB == 0 {
		c.RGMB = DefaultRGMB
	}
	if c.QuotaMB == 0 {
		c.QuotaMB = DefaultQuotaMB
	}
	if c.Format == 0 {
		c.Format = ondisk.Format1802
	}
	if c.LockProto == "" {
		c.LockProto = "lock_dlm"
	}
	if c.UUID == ([16]byte{}) {
		c.UUID = uuid.New()
	}
	if c.Now == 0 {
		c.Now = time.Now().Unix()
	}
	g, err := ondisk.NewGeometry(c.BlockSize)
	if err != nil {
		return nil, err
	}
	bs := uint64(c.BlockSize)
	l := &Layout{Geom: g, DevBlocks: uint64(size) / bs}
	if c.Blocks != 0 {
		if c.Blocks > l.DevBlocks {
			return nil, refuse("", "Specified size is bigger than the device.Device size: %.2f GB (%d blocks)",
				float64(size)/(1<<30), l.DevBlocks)
		}
		l.DevBlocks = c.Blocks
	}
	if l.Align, err = chooseAlign(c, t, bs); err != nil {
		return nil, err
	}
	perJournal := l.DevBlocks / uint64(c.Journals)
	mb, ok := defaultJournalMB(perJournal, c.BlockSize)
	if !ok {
		return nil, ErrNoFit
	}
	if c.JournalMB == 0 {
		c.JournalMB = mb
	} else if maxMB := perJournal / 2 * bs >> 20; uint64(c.JournalMB) > maxMB {
		return nil, fmt.Errorf("%w\nMaximum size for %d journals on this device is %dMB.", ErrNoFit, c.Journals, maxMB)
	}
	l.Config = c
	l.JBlocks = uint64(c.JournalMB) << 20 / bs

	tree := uint64(1)
	for _, n := range g.TreeBlocks(l.JBlocks) {
		tree += n
	}
	need := roundUp(l.JBlocks+tree, ondisk.NBBY)
	jlen := l.Align.Len(g.BitBlocks(need) + need)
	at := l.Align.Addr(g.SBBlock() + 1)
	for j := range c.Journals {
		if at, err = l.add(at, jlen, j); err != nil {
			return nil, err
		}
	}
	if at >= l.DevBlocks {
		return nil, ErrNoFit
	}
	lens := PlanRGs(l.Geom, l.Align, l.DevBlocks-at, uint64(c.RGMB)<<20/bs)
	if len(lens) == 0 {
		return nil, ErrNoFit
	}
	for _, n := range lens {
		if at, err = l.add(at, n, -1); err != nil {
			return nil, err
		}
	}
	for i := range l.RGs[:len(l.RGs)-1] {
		l.RGs[i].Skip = uint32(l.RGs[i+1].Addr - l.RGs[i].Addr)
	}
	last := l.RGs[len(l.RGs)-1]
	l.FSBlocks = last.Data0 + uint64(last.Data)
	return l, nil
}

// add appends a resource group of n blocks at block at and returns where the
// next one starts.
func (l *Layout) add(at, n uint64, journal int) (uint64, error) {
	if at+n > l.DevBlocks {
		return 0, ErrNoFit
	}
	ri, err := NewRindex(l.Geom, at, n)
	if err != nil {
		return 0, err
	}
	l.RGs = append(l.RGs, RG{Rindex: ri, Journal: journal})
	return at + n, nil
}

// NewRindex returns the rindex entry for a resource group of n blocks that starts at block at.
func NewRindex(g ondisk.Geometry, at, n uint64) (ondisk.Rindex, error) {
	length, data := g.SplitRG(n)
	if data == 0 {
		return ondisk.Rindex{}, fmt.Errorf("plan resource group at block %d: %d blocks are too few", at, n)
	}
	return ondisk.Rindex{Addr: at, Length: uint32(length), Data0: at + length, Data: uint32(data),
		Bitbytes: uint32(data / ondisk.NBBY)}, nil
}

// PlanRGs divides space blocks into resource groups of about target blocks and returns their
// lengths. To avoid a tiny last group, it shortens all groups evenly. The result has at most two
// distinct lengths, one alignment step apart, with the longer groups first. It is empty if no group
// fits.
//
// If the groups would fill the device to its last block, PlanRGs removes one more step, because
// mkfs.gfs2 always leaves a block unused.
func PlanRGs(g ondisk.Geometry, a Align, space, target uint64) []uint64 {
	ceil := func(n, by uint64) uint64 { return (n + by - 1) / by }
	step := max(a.Base, 1)
	// Stripe alignment may push the length above the maximum for a resource group. In that case,
	// reduce the target in steps of one stripe plus one block.
	if most := (uint64(ondisk.MaxRGMB<<20)>>g.Shift - a.Off) / step * step; target > most {
		target -= ceil(target-most, a.Base+1) * (a.Base + 1)
	}
	length := a.Len(target)
	count := space / length
	if space-count*length <= a.Base {
		return slices.Repeat([]uint64{length}, int(count))
	}
	// Add one more group and shorten all groups to make space for it. The shortest length with
	// which count groups still reach the end is one step above an equal share.
	count++
	if fits := (space - 1) / count; length > fits+step {
		length -= ceil(length-step-fits, step) * step
	}
	out := slices.Repeat([]uint64{length}, int(count))
	if all := count * length; all >= space {
		short := (all-space)/step + 1
		if short > count {
			return nil
		}
		for i := count - short; i < count; i++ {
			out[i] -= step
		}
	}
	return out
}
