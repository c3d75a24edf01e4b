package meta

import (
	"errors"
	"fmt"
	"math/bits"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// These are the valid status words of each object type. LVM2 refuses a group that has any other
// word.
var (
	groupStatus = []string{Exported, Resizeable, "PVMOVE", Read, Write, Clustered, "SHARED"}
	pvStatus    = []string{Allocatable, Exported, Missing}
	lvStatus    = []string{Read, Write, "FIXED_MINOR", Visible, "PVMOVE", "LOCKED", "NOTSYNCED", "REBUILD",
		"RESHAPE", "RESHAPE_DELTA_DISKS_PLUS", "RESHAPE_DELTA_DISKS_MINUS", "REMOVE_AFTER_RESHAPE", "WRITEMOSTLY",
		"PARTIAL", "CACHE_VOL", "LV_NOSCAN"}
)

// nonPower is 128 KiB in sectors. An extent size that is not a power of 2 must be a multiple of it.
const nonPower = 256

// CheckExtentSize returns an error unless LVM2 accepts the extent size n, given in sectors.
func CheckExtentSize(n uint64) error {
	if n == 0 || bits.OnesCount64(n) != 1 && n%nonPower != 0 || n > 1<<31 {
		return fmt.Errorf("%w: invalid extent size of %d sectors: must be a power of 2 or a multiple of 128 KiB",
			ErrMetadata, n)
	}
	return nil
}

// maxName is the maximum length of a name.
const maxName = 127

// CheckName returns an error unless s is a valid name for a group, a volume or a tag.
func CheckName(s string) error {
	bad := strings.Trim(s, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789+_.-")
	switch {
	case s == "" || s == "." || s == "..":
		return fmt.Errorf("%w: %q", ErrName, s)
	case len(s) > maxName:
		return fmt.Errorf("%w: %q is longer than %d characters", ErrName, s, maxName)
	case bad != "" || s[0] == '-':
		return fmt.Errorf("%w: %q may contain only letters, digits and + _ . -, and must not begin with a hyphen",
			ErrName, s)
	}
	return nil
}

var (
	reservedPrefixes = []string{"snapshot", "pvmove"}
	reservedParts    = []string{"_mimage", "_mlog", "_rimage", "_rmeta", "_tdata", "_tmeta", "_cdata", "_cmeta",
		"_corig", "_cpool", "_cvol",
		"_wcorig", "_vdata", "_imeta", "_iorig", "_pmspare", "_vorigin"}
)

// CheckVolumeName is like CheckName, for a volume that a user creates. It also rejects the names
// that LVM2 reserves for internal volumes.
func CheckVolumeName(s string) error {
	if err := CheckName(s); err != nil {
		return err
	}
	for _, p := range reservedPrefixes {
		if strings.HasPrefix(s, p) {
			return fmt.Errorf("%w: %q: names that begin with %q are reserved by LVM2", ErrName, s, p)
		}
	}
	for _, p := range reservedParts {
		if strings.Contains(s, p) {
			return fmt.Errorf("%w: %q: names that contain %q are reserved by LVM2", ErrName, s, p)
		}
	}
	return nil
}

// CheckPathLength returns an error if the group name and the volume name together are too long for
// device-mapper.
func CheckPathLength(group, volume string) error {
	if most := maxName - 3; len(group)+len(volume) > most {
		return fmt.Errorf("the combined length of volume group name %s and logical volume name %s exceeds "+
			"%d characters", group, volume, most)
	}
	return nil
}

// checker collects validation errors.
type checker struct{ errs []error }

func (c *checker) add(format string, a ...any) {
	c.errs = append(c.errs, fmt.Errorf("%w: "+format, append([]any{ErrMetadata}, a...)...))
}

func (c *checker) words(what string, have, known []string) {
	for _, w := range have {
		if !slices.Contains(known, w) {
			c.add("%s has the unknown status %q", what, w)
		}
	}
}

// Check returns all inconsistencies of the group as one error, or nil. A group that fails the check
// is never written, and a group that was read in that state cannot be changed.
func (g *Group) Check() error {
	c := &checker{}
	if err := CheckName(g.Name); err != nil {
		c.errs = append(c.errs, err)
	}
	if err := CheckExtentSize(g.ExtentSize); err != nil {
		c.errs = append(c.errs, err)
	}
	if g.ID == "" {
		c.add("the volume group has no UUID")
	}
	c.words("the volume group", g.Status, groupStatus)
	if g.MaxPV != 0 && uint64(len(g.PVs)) > g.MaxPV {
		c.add("the volume group has %d physical volumes, but its limit is %d", len(g.PVs), g.MaxPV)
	}
	g.checkPVs(c)
	g.checkLVs(c)
	if len(c.errs) == 0 {
		g.checkOverlaps(c)
	}
	return errors.Join(c.errs...)
}

func (g *Group) checkPVs(c *checker) {
	if len(g.PVs) == 0 {
		c.add("the volume group has no physical volumes")
	}
	keys, ids := map[string]bool{}, map[string]bool{}
	for _, p := range g.PVs {
		if keys[p.Key] || ids[string(p.ID)] {
			c.add("physical volume %s (%s) is listed twice", p.Key, p.ID)
		}
		keys[p.Key], ids[string(p.ID)] = true, true
		if p.ID == "" {
			c.add("physical volume %s has no UUID", p.Key)
		}
		c.words("physical volume "+p.Key, p.Status, pvStatus)
		// LVM2's pvresize counts only the sectors available for extents, not the sectors before
		// them.
		if p.DevSize != 0 && g.ExtentSize != 0 && p.Extents > p.DevSize/g.ExtentSize {
			c.add("physical volume %s has %d extents, which do not fit on its device of %d sectors",
				p.Key, p.Extents, p.DevSize)
		}
	}
}

func (g *Group) checkLVs(c *checker) {
	lvs, ids := map[string]bool{}, map[string]bool{}
	for _, v := range g.LVs {
		lvs[v.Name] = true
	}
	pvs := map[string]bool{}
	for _, p := range g.PVs {
		pvs[p.Key] = true
	}
	names := map[string]bool{}
	for _, v := range g.LVs {
		if names[v.Name] || ids[string(v.ID)] {
			c.add("logical volume %s (%s) is listed twice", v.Name, v.ID)
		}
		names[v.Name], ids[string(v.ID)] = true, true
		err := CheckName(v.Name)
		if err == nil && v.Is(Visible) && v.Plain() {
			err = CheckVolumeName(v.Name)
		}
		if err != nil {
			c.errs = append(c.errs, err)
		}
		if v.ID == "" {
			c.add("logical volume %s has no UUID", v.Name)
		}
		c.words("logical volume "+v.Name, v.Status, lvStatus)
		g.checkSegments(c, v, pvs, lvs)
	}
}

func (g *Group) checkSegments(c *checker, v *LV, pvs, lvs map[string]bool) {
	next := uint64(0)
	for i := range v.Segments {
		s := &v.Segments[i]
		if s.Start != next || s.Extents == 0 {
			c.add("logical volume %s: segment %d has %d extents starting at extent %d, "+
				"expected a non-empty segment starting at extent %d", v.Name, i+1, s.Extents, s.Start, next)
		}
		next = s.Start + s.Extents
		if s.Type == Striped {
			if n := uint64(len(s.Stripes)); n == 0 || s.Extents%n != 0 || n > 1 && s.StripeSize == 0 {
				c.add("logical volume %s: segment %d has an invalid layout: "+
					"%d extents on %d stripes with a stripe size of %d sectors", v.Name, i+1, s.Extents, n,
					s.StripeSize)
			}
		}
		for _, a := range s.areas() {
			if !pvs[a.On] && !lvs[a.On] {
				c.add("logical volume %s: segment %d refers to %q, which is not in the volume group", v.Name, i+1, a.On)
			}
		}
	}
	if len(v.Segments) == 0 {
		c.add("logical volume %s has no extents", v.Name)
	}
}

// checkOverlaps detects extents that are allocated to two volumes. The check is skipped if a
// segment has an unknown type, so such a group may still have overlaps.
func (g *Group) checkOverlaps(c *checker) {
	uses, err := g.Uses()
	if err != nil {
		return
	}
	for i, u := range uses {
		if u.Start+u.Extents > u.PV.Extents {
			c.add("logical volume %s uses extents %d to %d of %s, which has only %d extents",
				u.LV.Name, u.Start, u.Start+u.Extents-1, u.PV.Key, u.PV.Extents)
		}
		if i > 0 && uses[i-1].PV == u.PV && uses[i-1].Start+uses[i-1].Extents > u.Start {
			c.add("logical volumes %s and %s both use extent %d of %s", uses[i-1].LV.Name, u.LV.Name, u.Start, u.PV.Key)
		}
	}
}

// Resizeable returns an error if physical volumes cannot be added to or removed from the group.
func (g *Group) Resizeable() error {
	if !g.Is(Resizeable) {
		return fmt.Errorf("volume group %s is not resizeable: allow resizing with %s",
			g.Name, advice.Shell("vgchange --resizeable y %s", g.Name))
	}
	return nil
}

// Writable returns an error if the group cannot be changed.
func (g *Group) Writable() error {
	if err := g.Check(); err != nil {
		return err
	}
	if _, err := g.Uses(); err != nil {
		return err
	}
	switch {
	case g.Is(Exported):
		return fmt.Errorf("%w: %s is exported; import it with %s", ErrReadOnly, g.Name, advice.Shell("vgimport %s", g.Name))
	case !g.Is(Write):
		return fmt.Errorf("%w: %s does not have the WRITE status flag", ErrReadOnly, g.Name)
	case g.Format != "lvm2":
		return fmt.Errorf("%w: volume group %s has the metadata format %q", ErrForeign, g.Name, g.Format)
	}
	return nil
}
