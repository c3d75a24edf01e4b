package lvm

import (
	"slices"
	"strconv"
	"strings"

	"github.com/blockhouse-san/blockhouse/clvm/meta"
)

// switches are the options whose value is y or n.
const switches = "autobackup driverloaded zero wipesignatures contiguous setactivationskip setautoactivation resizeable " +
	"allocatable metadataignore clustered monitor poll"

// keywords are the supported values of the options that take a keyword.
var keywords = map[string][]string{
	"activate":       {"y", "ey", "ye", "sy", "ys", "ly", "yl", "ay", "ya", "n", "en", "ne", "ln", "nl", "an", "na"},
	"activationmode": {"partial", "degraded", "complete"},
	"alloc":          meta.Policies,
	"configreport":   {"log", "vg", "pv", "lv", "pvseg", "seg"},
	"fs":             {"checksize", "ignore"},
	"locktype":       {"dlm", "none"},
	"metadatatype":   {"lvm2", "2"},
	"mirrors":        {"0"},
	"permission":     {"r", "rw", "wr"},
	"persistent":     {"n"},
	"reportformat":   {"basic", "json", "json_std"},
	"labelsector":    {"0", "1", "2", "3"},

	"pvmetadatacopies": {"0", "1", "2"},
	"vgmetadatacopies": {"unmanaged", "0"},
}

// repeatable are the options that may be given with several values.
const repeatable = "addtag deltag devices config configreport options sort"

// checkValues validates the option values that need no context, before the command reads any disk.
func (r *run) checkValues() error {
	for _, o := range r.order {
		name, value := o[0], o[1]
		switch {
		case value != r.opt(name) && !among(repeatable, name) && (name != "select" || r.face.changes()):
			return usagef("option --%s may not be repeated", name)
		case among(switches, name):
			if _, ok := parseSwitch(value); !ok {
				return usagef("invalid value %.80q for --%s: must be y or n", value, name)
			}
		case keywords[name] != nil && !slices.Contains(keywords[name], value):
			return usagef("unsupported value %.80q for --%s: must be %s", value, name, strings.Join(keywords[name], ", "))
		case name == "addtag" || name == "deltag":
			if _, err := parseTag(value); err != nil {
				return err
			}
		case name == "devices" && len(list(value)) == 0,
			among("name file restorefile basevgname profile commandprofile", name) && value == "":
			return usagef("the value of --%s is empty", name)
		}
	}
	if (r.face.changes() || r.has("updatemetadata")) && r.has("readonly") && !r.has("activate") {
		return usagef("--readonly cannot be used when %s changes metadata", r.face.Name)
	}
	return r.unsupported("logonly")
}

// among reports whether word is one of the space-separated words.
func among(words, word string) bool { return slices.Contains(strings.Fields(words), word) }

func parseSwitch(s string) (on, ok bool) {
	switch strings.ToLower(s) {
	case "y", "yes", "1":
		return true, true
	case "n", "no", "0":
		return false, true
	}
	return false, false
}

// flag returns the value of a switch, or fallback if it is not given.
func (r *run) flag(name string, fallback bool) bool {
	if on, ok := parseSwitch(r.opt(name)); ok {
		return on
	}
	return fallback
}

// number returns the value of an option that takes a non-negative integer, or fallback if it is not
// given.
func (r *run) number(name string, fallback uint64) (uint64, error) {
	if !r.has(name) {
		return fallback, nil
	}
	n, err := strconv.ParseUint(r.opt(name), 10, 31)
	if err != nil {
		return 0, usagef("invalid value %.80q for --%s: must be a non-negative integer", r.opt(name), name)
	}
	return n, nil
}

// bytes returns the value of an option that takes a size, or fallback if it is not given. unit
// applies to a number without a suffix.
func (r *run) bytes(name string, unit byte, fallback uint64) (uint64, error) {
	if !r.has(name) {
		return fallback, nil
	}
	return parseSize(r.opt(name), unit)
}

// unsupported returns an error if one of the space-separated options is given.
func (r *run) unsupported(names string) error {
	for name := range strings.FieldsSeq(names) {
		if r.has(name) {
			return usagef("%s does not support option --%s: use lvm2 for it", r.face.Name, name)
		}
	}
	return nil
}

// exclusive returns an error if options from two of the sets are given. A set is a list separated
// by spaces.
func (r *run) exclusive(sets ...string) error {
	first := ""
	for _, set := range sets {
		i := slices.IndexFunc(r.order, func(o [2]string) bool { return among(set, o[0]) })
		switch {
		case i < 0:
		case first != "":
			return usagef("options --%s and --%s cannot be used together", first, r.order[i][0])
		default:
			first = r.order[i][0]
		}
	}
	return nil
}

// requires returns an error if one of the options is given without any of the others.
func (r *run) requires(options, others string) error {
	for name := range strings.FieldsSeq(options) {
		if r.has(name) && !r.any(others) {
			return usagef("option --%s requires --%s", name, strings.ReplaceAll(others, " ", " or --"))
		}
	}
	return nil
}

// retag applies --addtag and --deltag.
func (r *run) retag(tags *[]string) {
	for _, option := range []string{"addtag", "deltag"} {
		for _, tag := range r.opts[option] {
			meta.SetFlag(tags, strings.TrimPrefix(tag, "@"), option == "addtag")
		}
	}
}

// policy returns the allocation policy of --alloc or --contiguous. It returns "" for "inherit" and
// if neither option is given.
func (r *run) policy() string {
	switch {
	case r.flag("contiguous", false):
		return meta.Contiguous
	case r.opt("alloc") == meta.Inherit:
		return ""
	}
	return r.opt("alloc")
}

// parseReadAhead returns a read-ahead in sectors, rounded to whole pages: -1 for auto and 0 for
// none.
func parseReadAhead(s string) (int64, error) {
	const page = 4096 / meta.SectorSize
	switch strings.ToLower(s) {
	case "auto":
		return -1, nil
	case "none":
		return 0, nil
	}
	n, err := parseSize(s, 's')
	if err != nil || n >= 1<<40 {
		return 0, usagef("invalid read-ahead %.80q: must be auto, none or a number of sectors", s)
	}
	if n == 0 {
		return 0, nil
	}
	return max(page, int64(n/meta.SectorSize)/page*page), nil
}
