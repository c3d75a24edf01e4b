package lvm

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/blockhouse-san/blockhouse/clvm/groups"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
)

// parsePVRanges parses the arguments that restrict an allocation: @TAG, or PV with any number of
// :FIRST-LAST or :FIRST+COUNT.
func parsePVRanges(c *groups.Change, args []string) (out []meta.Run, err error) {
	for _, arg := range args {
		if tag, ok := strings.CutPrefix(arg, "@"); ok {
			n := len(out)
			for _, m := range c.Group.Group.PVs {
				if slices.Contains(m.Tags, tag) {
					out = append(out, meta.Run{PV: m, Extents: m.Extents})
				}
			}
			if len(out) == n {
				return nil, fmt.Errorf("no physical volume of volume group %q has the tag %q", c.Name, tag)
			}
			continue
		}
		p, ranges := splitPVRanges(c.All, arg)
		if p == nil || p.Group != c.Group {
			return nil, fmt.Errorf("physical volume %q is not in volume group %q", arg, c.Name)
		}
		for _, text := range ranges {
			run, err := parseRange(c.PV(string(p.Label.ID)), text)
			if err != nil {
				return nil, fmt.Errorf("%s: %w", arg, err)
			}
			out = append(out, run)
		}
	}
	return out, nil
}

// splitPVRanges separates a physical volume, whose path may contain colons, from its ranges. A
// single empty range stands for the whole physical volume.
func splitPVRanges(inv *groups.Inventory, arg string) (*groups.PV, []string) {
	if p := inv.PV(arg); p != nil {
		return p, []string{""}
	}
	for i := range len(arg) {
		if arg[i] != ':' {
			continue
		}
		if p := inv.PV(arg[:i]); p != nil {
			return p, strings.Split(arg[i+1:], ":")
		}
	}
	return nil, nil
}

func parseRange(m *meta.PV, text string) (meta.Run, error) {
	valid := true
	number := func(s string, fallback uint64) uint64 {
		if s == "" {
			return fallback
		}
		n, err := strconv.ParseUint(s, 10, 32)
		valid = valid && err == nil
		return n
	}
	var from, end uint64
	if first, count, ok := strings.Cut(text, "+"); ok {
		from = number(first, 0)
		end = from + number(count, 1)
	} else if first, last, ok := strings.Cut(text, "-"); ok || text == "" {
		from, end = number(first, 0), number(last, m.Extents-1)+1
	} else {
		from = number(text, 0)
		end = from + 1
	}
	if !valid || from >= end || end > m.Extents {
		return meta.Run{}, fmt.Errorf("invalid extent range %q: must be FIRST-LAST or FIRST+COUNT, within 0-%d",
			text, m.Extents-1)
	}
	return meta.Run{PV: m, Start: from, Extents: end - from}, nil
}

// freeIn returns the number of allocatable free extents within the runs, and the number of free
// extents in the whole group.
func freeIn(g *meta.Group, runs []meta.Run) (within, all uint64, err error) {
	free, err := g.Free()
	for _, f := range free {
		all += f.Extents
	}
	if len(runs) > 0 && err == nil {
		within, err = g.Allocatable(runs)
	}
	return within, all, err
}

// amount is the value of --size or --extents.
type amount struct {
	sign    byte   // sign is '+', '-' or 0.
	bytes   uint64 // bytes is the value of --size.
	number  uint64 // number is the value of --extents.
	percent string // percent is FREE, VG, PVS or LV if number is a percentage of that.
}

var percentBases = map[string]string{"FREE": "FREE", "FR": "FREE", "F": "FREE", "VG": "VG", "V": "VG",
	"PVS": "PVS", "PV": "PVS", "P": "PVS", "LV": "LV", "L": "LV"}

func (r *run) amount() (a amount, err error) {
	if r.has("size") == r.has("extents") {
		return a, usagef("specify either a size or a number of extents, such as --size 20g or --extents 100%%FREE")
	}
	s := r.opt("size") + r.opt("extents")
	if s != "" && (s[0] == '+' || s[0] == '-') {
		a.sign, s = s[0], s[1:]
	}
	if r.has("size") {
		if a.bytes, err = parseSize(s, 'm'); err == nil && a.bytes == 0 {
			err = usagef("invalid --size %s: must be greater than 0", r.opt("size"))
		}
		return a, err
	}
	number, base, isPercent := strings.Cut(s, "%")
	a.percent = percentBases[strings.ToUpper(base)]
	if a.number, err = strconv.ParseUint(number, 10, 31); err != nil || a.number == 0 || isPercent && a.percent == "" {
		return a, usagef("invalid --extents %s: must be a positive integer, optionally followed by %%FREE, %%VG, "+
			"%%PVS or %%LV", r.opt("extents"))
	}
	return a, nil
}

// extents converts the amount to a number of extents, for a volume whose current extent count is
// now. Like lvm2, it rounds a percentage down for a new volume and for a relative reduction, and
// otherwise up.
func (r *run) extents(a amount, g *meta.Group, on []meta.Run, now uint64) (uint64, error) {
	within, free, err := freeIn(g, on)
	if err != nil {
		return 0, err
	}
	if len(on) > 0 && within == 0 {
		return 0, fmt.Errorf("%w on the specified physical volumes", meta.ErrNoSpace)
	}
	n := a.number
	unit := g.ExtentSize * meta.SectorSize
	if a.bytes > 0 {
		n = a.bytes / unit
		if a.bytes%unit != 0 {
			if a.sign != '-' {
				n++
			}
			r.notef("Rounding up size to full physical extent %s", humanSize(n*unit))
		}
	}
	if a.percent != "" {
		base := map[string]uint64{"FREE": free, "VG": g.Extents(), "PVS": within, "LV": now}[a.percent]
		if a.percent == "PVS" && len(on) == 0 {
			base = g.Extents()
		}
		n = base * a.number
		if now > 0 && a.sign != '-' {
			n += 99
		}
		n /= 100
		if a.percent == "VG" && (a.sign == 0 || now == 0) {
			n = min(n, now+free)
		}
	}
	if n >= math.MaxUint32 {
		return 0, fmt.Errorf("%w: %d extents exceed the maximum size of a logical volume", meta.ErrNoSpace, n)
	}
	return n, nil
}

// request parses the options of an allocation: the policy, -i and -I. The stripe count and stripe
// size are 0 if they are not given.
func (r *run) request() (q meta.Request, err error) {
	stripes, err := r.number("stripes", 1)
	if err != nil || stripes < 1 || stripes > 128 {
		return q, usagef("invalid --stripes %s: must be between 1 and 128", r.opt("stripes"))
	}
	if r.has("stripes") {
		q.Stripes = int(stripes)
	}
	size, err := r.bytes("stripesize", 'k', 4096)
	if err != nil || size < 4096 || size > 1<<40 || size&(size-1) != 0 {
		return q, usagef("invalid --stripesize %s: must be a power of 2 and at least 4k", r.opt("stripesize"))
	}
	if r.has("stripesize") {
		q.StripeSize = size / meta.SectorSize
	}
	switch t := r.opt("type"); {
	case t == "linear" && stripes > 1:
		return q, usagef("a linear volume cannot have more than one stripe")
	case r.has("type") && t != "linear" && t != meta.Striped:
		return q, fmt.Errorf("--type %s is not supported: Blockhouse creates only linear and striped volumes; "+
			"use lvm2 for other types", t)
	}
	q.Policy = r.policy()
	return q, r.exclusive("alloc", "contiguous")
}

// completeRequest sets the stripe size, which is at most one extent. It refuses settings under
// which lvm2 would place the extents differently.
func (r *run) completeRequest(g *meta.Group, q *meta.Request) error {
	if len(r.conf.Strings("allocation/cling_tag_list")) > 0 &&
		slices.ContainsFunc(g.PVs, func(m *meta.PV) bool { return len(m.Tags) > 0 }) {
		return fmt.Errorf("lvm.conf: allocation/cling_tag_list is not supported\n" +
			"next: use lvm2, or specify the physical volumes and add --config 'allocation/cling_tag_list=[]'")
	}
	if q.Stripes <= 1 {
		q.StripeSize = 0
		return nil
	}
	if q.StripeSize == 0 {
		q.StripeSize = uint64(r.conf.Int("metadata/stripesize", 64)) * 2
		if q.StripeSize < 8 || q.StripeSize&(q.StripeSize-1) != 0 {
			return fmt.Errorf("lvm.conf: metadata/stripesize must be a power of 2 and at least 4")
		}
	}
	if q.StripeSize > g.ExtentSize {
		r.notef("Reducing stripe size %s to maximum, physical extent size %s.",
			humanSize(q.StripeSize*meta.SectorSize), humanSize(g.ExtentSize*meta.SectorSize))
		q.StripeSize = g.ExtentSize
	}
	return nil
}

// roundToStripes rounds a number of extents to a multiple. It rounds up, unless the amount is a
// percentage and there are not enough free extents.
func (r *run) roundToStripes(g *meta.Group, a amount, n, multiple uint64) (uint64, error) {
	if multiple <= 1 || n%multiple == 0 {
		return n, nil
	}
	_, free, err := freeIn(g, nil)
	to, direction := n-n%multiple+multiple, "up"
	if a.percent != "" && to > free {
		to, direction = to-multiple, "down"
	}
	r.notef("Rounding size (%d extents) %s to stripe boundary size (%d extents).", n, direction, to)
	return to, err
}
