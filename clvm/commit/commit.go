// Package commit reads the copies of a group's metadata and replaces them, so that
// after a power cut at any moment the group is the old one or the new one.
//
// A change goes in three phases, each durable on every physical volume before the
// next begins: the new text, beside the one in force; a note of it in each header; the
// headers that put it in force. The first of these is the point of no return: whoever
// reads then takes the copy with the highest sequence number, and the next change
// brings the others along. LVM2 does the same, without making it durable in between.
//
// Two texts with one sequence number come from two writers that did not know of each
// other. Nobody can say which one is right, so such a group is not changed.
//
// The caller holds the group's lock. It imports clvm/ondisk and clvm/meta.
package commit

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"

	"github.com/blockhouse-san/blockhouse/clvm/meta"
	"github.com/blockhouse-san/blockhouse/clvm/ondisk"
)

// Disk is a device with metadata areas. Offsets and lengths are multiples of 512, and
// a write of 512 bytes is done or not done. Flush makes everything durable that was
// written before.
type Disk interface {
	io.ReaderAt
	io.WriterAt
	Flush() error
}

// Copy is what one metadata area holds.
type Copy struct {
	Device string // for messages
	PV     ondisk.ID
	Disk   Disk
	Area   ondisk.Area

	Header ondisk.Header
	Text   *Text // in force; nil = none
	// Err is why the area cannot be read: ondisk.ErrArea or ErrText, or the disk's.
	Err error
}

// Errors of a group whose copies do not fit together.
var (
	ErrDiverged = errors.New("two versions of the metadata have the same sequence number")
	// ErrUnfinished: a change is in force, and not every copy has it.
	ErrUnfinished = errors.New("the change is made, but not on every copy of the metadata")
	// ErrNoCopy is a group without a metadata area that could be written.
	ErrNoCopy = errors.New("no metadata area can be written")
)

// Text is a version of a group's metadata.
type Text struct {
	Bytes []byte

	mu    sync.Mutex // of the one who reads or parses it
	group *meta.Group
	err   error
	done  bool
}

// Group parses the text, once. The group is shared: who changes it clones it.
func (t *Text) Group() (*meta.Group, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.done {
		t.group, t.err = meta.Parse(string(t.Bytes))
		t.done = true
	}
	return t.group, t.err
}

// Known keeps texts that were read, by checksum and size: the copies of a group are
// equal, and one of them is enough to list it.
type Known struct {
	mu    sync.Mutex
	texts map[ondisk.Location]*Text
}

// text gives the text of a location, which read gets if nobody has. Who comes while
// another reads it waits for that one.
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

// rereads is how often a text is looked for again: a writer may have replaced it
// between the header and the text.
const rereads = 3

// Read fills in what the area holds. With known, a text that was read before from
// another copy is not read again.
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

// Writes tells whether the copy takes part in changes.
func (c *Copy) Writes() bool { return c.Err == nil && !c.Header.Committed.Ignored }

// Write puts g in force on every copy. The caller has raised its sequence number. An
// ErrUnfinished means that it is in force; any other error that the old group still is.
func Write(copies []*Copy, g *meta.Group, o meta.Origin) error {
	s, err := Stage(copies, g, o)
	if err != nil {
		return err
	}
	return s.Commit()
}

// Staged is a version of a group that is on the disks but not yet in force.
type Staged struct {
	name   string
	text   []byte
	copies []*Copy
	next   []ondisk.Location
}

// Stage performs the first two phases of Write. The old version stays in force.
func Stage(copies []*Copy, g *meta.Group, o meta.Origin) (*Staged, error) {
	if err := g.Check(); err != nil {
		return nil, fmt.Errorf("group %s is not written: %w", g.Name, err)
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

// NotMade explains an error that occurred before the commit.
func NotMade(err error) error { return fmt.Errorf("the change is not made: %w", err) }

// Commit puts the staged version in force.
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

// Unfinished explains an error that occurred during the commit. The result is ErrUnfinished even if no write was
// acknowledged, because a failed write may have reached the disk.
func (s *Staged) Unfinished(err error) error {
	return fmt.Errorf("%w: run vgck --updatemetadata %s: %w", ErrUnfinished, s.name, err)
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

// padded is a text with zeroes up to the end of its last sector.
func padded(text []byte) []byte {
	b := make([]byte, roundUp(uint64(len(text))))
	copy(b, text)
	return b
}

// writeText writes a padded text. Its pieces begin at whole sectors.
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
		return fmt.Errorf("%s: write the header of the metadata: %w", c.Device, err)
	}
	return nil
}

// Clear makes an area without a text, as a new physical volume has it; also one whose
// header was damaged. An ignored area stays ignored.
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

// Ignore has the area take no part in changes, or again.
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

// Move writes the text in force to another place of the disk, as the first of an area there. The
// old one stays as it is: a label says which of them counts.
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

// State is what the copies of one group say together.
type State struct {
	Group *meta.Group // the latest; nil where none can be read
	// Stale are copies of older versions. The next change brings them along.
	Stale []*Copy
	// Damaged are areas that cannot be read.
	Damaged []*Copy
	// Err is ErrDiverged, or why the latest text is not one of a group.
	Err error
}

// Resolve finds the group that is in force among its copies.
func Resolve(copies []*Copy) State {
	var s State
	var latest *Copy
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
			s.Group, latest = g, c
		case g.Seqno == s.Group.Seqno && c.Header.Committed.CRC != latest.Header.Committed.CRC:
			s.Err = fmt.Errorf("%w (%d): %s and %s differ; restore the one that is right with vgcfgrestore %s",
				ErrDiverged, g.Seqno, latest.Device, c.Device, g.Name)
		}
	}
	for _, c := range copies {
		if c.Writes() && s.Group != nil && (c.Text == nil || c.Header.Committed.CRC != latest.Header.Committed.CRC) {
			s.Stale = append(s.Stale, c)
		}
	}
	return s
}
