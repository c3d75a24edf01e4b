// Package commit reads the metadata copies of a volume group and replaces them atomically. After a
// power failure at any moment, the group is either the old or the new version.
//
// A change has three phases, and each phase is durable on every physical volume before the next
// begins. First, the new text is written next to the committed text. Second, each header records
// the new text as precommitted. Third, each header commits the new text. The first committed header
// is the point of no return: a reader uses the copy with the highest sequence number, and the next
// change updates the other copies. LVM2 uses the same phases, but does not flush between them.
//
// Two different texts with the same sequence number come from two writers that were unaware of each
// other. It is impossible to determine which text is right, so such a group cannot be changed.
//
// The caller holds the group's lock.
package commit

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"

	"github.com/blockhouse-san/blockhouse/clvm/meta"
	"github.com/blockhouse-san/blockhouse/clvm/ondisk"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// Disk is a device with metadata areas. Offsets and lengths are multiples of 512, and a write of
// 512 bytes is atomic. Flush makes all previous writes durable.
type Disk interface {
	io.ReaderAt
	io.WriterAt
	Flush() error
}

// Copy is the content of one metadata area.
type Copy struct {
	Device string // for messages
	PV     ondisk.ID
	Disk   Disk
	Area   ondisk.Area

	Header ondisk.Header
	Text   *Text // the committed text, or nil
	// Err is the reason why the area cannot be read: ondisk.ErrArea, ondisk.ErrText or an I/O
	// error.
	Err error
}

// Errors returned for a group whose metadata copies are inconsistent.
var (
	ErrDiverged = errors.New("two different versions of the metadata have the same sequence number")
	// ErrUnfinished is returned if a change is committed but has not reached every copy.
	ErrUnfinished = errors.New("the change is committed, but not all metadata copies were updated")
	// ErrNoCopy is returned for a group that has no writable metadata area.
	ErrNoCopy = errors.New("the volume group has no writable metadata area")
)

// Text is a version of a group's metadata.
type Text struct {
	Bytes []byte

	mu    sync.Mutex // held while the text is read or parsed
	group *meta.Group
	err   error
	done  bool
}

// Group parses the text once and returns the result. The result is shared, so the caller must clone
// it before changing it.
func (t *Text) Group() (*meta.Group, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.done {
		t.group, t.err = meta.Parse(string(t.Bytes))
		t.done = true
	}
	return t.group, t.err
}

// Known caches the texts that were read, by checksum and size. The copies of a group are identical,
// so reading one is enough to list the group.
type Known struct {
	mu    sync.Mutex
	texts map[ondisk.Location]*Text
}

// text returns the text at a location, and calls read if the text is not cached. Concurrent callers
// wait for the one that is reading.
func (k *Known) text(l ondisk.Location, read func() ([]byte, error)) (*Text, error) {
	t := &Text{}
	if k != nil {
		key := ondisk.Location{Size: l.Size, CRC: l.CRC}
		k.mu.Lock()
		if k.texts == nil {
			k.texts = map[ondisk.Location]*Text{}
		}
		if k.texts[key] == nil {
			k.texts[key] = t
		}
		t = k.texts[key]
		k.mu.Unlock()
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	if t.Bytes != nil {
		return t, nil
	}
	b, err := read()
	if err != nil {
		return nil, err
	}
	t.Bytes = b
	return t, nil
}

// rereads is the maximum number of attempts to read a text. A writer may replace the text after the
// header was read.
const rereads = 3

// Read reads the area's header and text into c. If known is not nil, a text that was already read
// from another copy is not read again.
func (c *Copy) Read(known *Known) {
	for range rereads {
		before := c.Header
		if c.Err = c.read(known); c.Err == nil || !errors.Is(c.Err, ondisk.ErrText) || before == c.Header {
			return
		}
	}
}

func (c *Copy) read(known *Known) error {
	c.Text = nil
	s := make([]byte, ondisk.Sector)
	if _, err := c.Disk.ReadAt(s, int64(c.Area.Offset)); err != nil {
		return err
	}
	var err error
	if c.Header, err = ondisk.DecodeHeader(s, c.Area); err != nil {
		return err
	}
	l := c.Header.Committed
	if l.Offset == 0 || l.Ignored {
		return nil
	}
	c.Text, err = known.text(l, func() ([]byte, error) { return c.readText(l) })
	return err
}

func (c *Copy) readText(l ondisk.Location) ([]byte, error) {
	text := make([]byte, 0, roundUp(l.Size)+ondisk.Sector)
	for _, p := range c.Area.Parts(l.Offset, l.Size) {
		b := text[len(text) : uint64(len(text))+roundUp(p.To-p.From)]
		if _, err := c.Disk.ReadAt(b, p.Offset); err != nil {
			return nil, err
		}
		text = text[:p.To]
	}
	if ondisk.CRC(text) != l.CRC {
		return nil, ondisk.ErrText
	}
	return text, nil
}

func roundUp(n uint64) uint64 { return (n + ondisk.Sector - 1) / ondisk.Sector * ondisk.Sector }

// Writes reports whether changes are written to this copy.
func (c *Copy) Writes() bool { return c.Err == nil && !c.Header.Committed.Ignored }

// Write commits g to every copy. The caller has incremented its sequence number. ErrUnfinished
// means that the new version is committed. Any other error means that the old version is still
// current.
func Write(copies []*Copy, g *meta.Group, o meta.Origin) error {
	s, err := Stage(copies, g, o)
	if err != nil {
		return err
	}
	return s.Commit()
}

// Staged is a version of a group that is on the disks but not yet committed.
type Staged struct {
	name   string
	text   []byte
	copies []*Copy
	next   []ondisk.Location
}

// Stage performs the first two phases of Write. The old version remains current.
func Stage(copies []*Copy, g *meta.Group, o meta.Origin) (*Staged, error) {
	if err := g.Check(); err != nil {
		return nil, fmt.Errorf("refusing to write the metadata of volume group %s: %w", g.Name, err)
	}
	s := &Staged{name: g.Name, text: g.Encode(o)}
	s.copies = slices.DeleteFunc(slices.Clone(copies), func(c *Copy) bool { return !c.Writes() })
	if len(s.copies) == 0 {
		return nil, ErrNoCopy
	}
	for _, c := range s.copies {
		next, err := c.Header.Next(s.text)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", c.Device, err)
		}
		s.next = append(s.next, next)
	}

	whole := padded(s.text)
	err := phase(s.copies, func(i int, c *Copy) error { return c.writeText(s.next[i], whole) })
	if err == nil {
		err = phase(s.copies, func(i int, c *Copy) error {
			h := c.Header
			h.Precommitted = s.next[i]
			return c.writeHeader(&h)
		})
	}
	if err != nil {
		return nil, NotMade(err)
	}
	return s, nil
}

// NotMade wraps an error that occurred before the commit.
func NotMade(err error) error { return fmt.Errorf("the change was not committed: %w", err) }

// Commit commits the staged version.
func (s *Staged) Commit() error {
	now := &Text{Bytes: s.text}
	err := phase(s.copies, func(i int, c *Copy) error {
		h := c.Header
		h.Committed, h.Precommitted = s.next[i], ondisk.Location{}
		if err := c.writeHeader(&h); err != nil {
			return err
		}
		c.Header, c.Text = h, now
		return nil
	})
	if err != nil {
		return s.Unfinished(err)
	}
	return nil
}

// Unfinished wraps an error that occurred during the commit. The result is ErrUnfinished even if no
// write was acknowledged, because a failed write may have reached the disk.
func (s *Staged) Unfinished(err error) error {
	return fmt.Errorf("%w: run %s: %w", ErrUnfinished, advice.Shell("vgck --updatemetadata %s", s.name), err)
}

// phase calls f for each copy and then flushes every disk.
func phase(copies []*Copy, f func(i int, c *Copy) error) error {
	var errs []error
	for i, c := range copies {
		errs = append(errs, f(i, c))
	}
	flushed := map[Disk]bool{}
	for _, c := range copies {
		if flushed[c.Disk] {
			continue
		}
		flushed[c.Disk] = true
		if err := c.Disk.Flush(); err != nil {
			errs = append(errs, fmt.Errorf("%s: flush: %w", c.Device, err))
		}
	}
	return errors.Join(errs...)
}

// padded returns text padded with zeros to a whole number of sectors.
func padded(text []byte) []byte {
	b := make([]byte, roundUp(uint64(len(text))))
	copy(b, text)
	return b
}

// writeText writes a padded text. Each of its pieces begins at a sector boundary.
func (c *Copy) writeText(l ondisk.Location, text []byte) error {
	for _, p := range c.Area.Parts(l.Offset, l.Size) {
		if _, err := c.Disk.WriteAt(text[p.From:roundUp(p.To)], p.Offset); err != nil {
			return fmt.Errorf("%s: write the metadata: %w", c.Device, err)
		}
	}
	return nil
}

func (c *Copy) writeHeader(h *ondisk.Header) error {
	if _, err := c.Disk.WriteAt(h.Encode(), int64(c.Area.Offset)); err != nil {
		return fmt.Errorf("%s: write the metadata area header: %w", c.Device, err)
	}
	return nil
}

// Clear resets the area to the empty state of a new physical volume, even if its header is damaged.
// An ignored area stays ignored.
func (c *Copy) Clear() error {
	h := ondisk.Header{Area: c.Area, Committed: ondisk.Location{Ignored: c.Header.Committed.Ignored}}
	if err := c.writeHeader(&h); err != nil {
		return err
	}
	if err := c.Disk.Flush(); err != nil {
		return fmt.Errorf("%s: flush: %w", c.Device, err)
	}
	c.Header, c.Text, c.Err = h, nil, nil
	return nil
}

// Ignore sets whether the area is excluded from changes.
func (c *Copy) Ignore(yes bool) error {
	h := c.Header
	h.Committed.Ignored = yes
	if err := c.writeHeader(&h); err != nil {
		return err
	}
	if err := c.Disk.Flush(); err != nil {
		return fmt.Errorf("%s: flush: %w", c.Device, err)
	}
	c.Header = h
	return nil
}

// Move creates a new metadata area at another position on the disk, with the committed text as its
// first text. The old area is left unchanged. The label determines which of the two is used.
func (c *Copy) Move(to ondisk.Area) error {
	n := &Copy{Device: c.Device, PV: c.PV, Disk: c.Disk, Area: to}
	if err := n.Clear(); err != nil {
		return err
	}
	h := n.Header
	h.Committed.Ignored = c.Header.Committed.Ignored
	if c.Text != nil {
		var err error
		if h.Committed, err = h.Next(c.Text.Bytes); err != nil {
			return fmt.Errorf("%s: %w", c.Device, err)
		}
	}
	one := []*Copy{n}
	err := phase(one, func(int, *Copy) error {
		if c.Text == nil {
			return nil
		}
		return n.writeText(h.Committed, padded(c.Text.Bytes))
	})
	if err == nil {
		err = phase(one, func(int, *Copy) error { return n.writeHeader(&h) })
	}
	if err != nil {
		return err
	}
	c.Area, c.Header = to, h
	return nil
}

// State is the combined state of all metadata copies of one group.
type State struct {
	Group *meta.Group // the latest version; nil if no copy is readable
	// Stale lists the copies that hold an older version. The next change updates them.
	Stale []*Copy
	// Damaged lists the areas that cannot be read.
	Damaged []*Copy
	// Err is ErrDiverged, or the reason why a text cannot be parsed as a group.
	Err error
}

// Resolve determines the current version of a group from its copies. Copies count as diverged only
// if they differ at the highest sequence number.
func Resolve(copies []*Copy) State {
	var s State
	var latest, rival *Copy // rival has the sequence number of latest, but a different text
	for _, c := range copies {
		if c.Err != nil {
			s.Damaged = append(s.Damaged, c)
			continue
		}
		if c.Text == nil {
			continue
		}
		g, err := c.Text.Group()
		if err != nil {
			s.Err = errors.Join(s.Err, fmt.Errorf("%s: %w", c.Device, err))
			continue
		}
		switch {
		case s.Group == nil || g.Seqno > s.Group.Seqno:
			s.Group, latest, rival = g, c, nil
		case g.Seqno == s.Group.Seqno && c.Header.Committed.CRC != latest.Header.Committed.CRC:
			rival = c
		}
	}
	if rival != nil {
		s.Err = errors.Join(s.Err, fmt.Errorf(
			"%w (%d): %s and %s differ; restore the correct version with %s",
			ErrDiverged, s.Group.Seqno, latest.Device, rival.Device, advice.Shell("vgcfgrestore %s", s.Group.Name)))
	}
	for _, c := range copies {
		if c.Writes() && s.Group != nil && (c.Text == nil || c.Header.Committed.CRC != latest.Header.Committed.CRC) {
			s.Stale = append(s.Stale, c)
		}
	}
	return s
}
