package pr

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
)

// ModePage is a mode page as a host last selected it. The device server decides which bits are
// changeable, and uses its own values for the others.
type ModePage struct {
	Page    uint8  `json:"page"`
	Subpage uint8  `json:"subpage,omitempty"`
	Body    []byte `json:"body"`        // after the page's header; never changed
	By      Nexus  `json:"by,omitzero"` // nexus that selected it; needs no unit attention
}

const (
	maxModePages = 32
	maxModeBody  = 256
)

func validModes(ps []ModePage) error {
	if len(ps) == 0 || len(ps) > maxModePages {
		return fmt.Errorf("MODE SELECT with %d pages: must have 1 to %d", len(ps), maxModePages)
	}
	for _, p := range ps {
		if len(p.Body) == 0 || len(p.Body) > maxModeBody {
			return fmt.Errorf("MODE SELECT of page %#02x with %d bytes: the length must be 1 to %d",
				p.Page, len(p.Body), maxModeBody)
		}
	}
	return nil
}

func (p ModePage) equal(o ModePage) bool {
	return p.Page == o.Page && p.Subpage == o.Subpage && bytes.Equal(p.Body, o.Body) && p.By == o.By
}

// compare orders pages by their numbers alone.
func (p ModePage) compare(o ModePage) int {
	return cmp.Or(cmp.Compare(p.Page, o.Page), cmp.Compare(p.Subpage, o.Subpage))
}

// selectModes replaces the stored pages with those of a MODE SELECT. An identical page is not a
// change, regardless of which nexus selects it.
func (s *State) selectModes(by Nexus, ps []ModePage) {
	for _, p := range ps {
		p.By = by
		at, found := slices.BinarySearchFunc(s.Modes, p, ModePage.compare)
		switch {
		case !found:
			s.Modes = slices.Insert(s.Modes, at, p)
		case !bytes.Equal(s.Modes[at].Body, p.Body):
			s.Modes[at] = p
		}
	}
}
