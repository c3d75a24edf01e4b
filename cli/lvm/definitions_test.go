package lvm

import (
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
)

// definedOption is an option as "lvm COMMAND --longhelp" describes it. value is empty for a flag.
type definedOption struct{ name, value string }

// form is one of the ways in which lvm2 accepts a command.
type form struct {
	required, oneOf, optional []definedOption
	// positional lists the arguments. An optional one starts with "?", and a repeatable one ends
	// with "+".
	positional []string
}

var optionSyntax = regexp.MustCompile(`(?:-\w\|)?--(\w+)(?: ((?:\[[-+|]+\])?(?:Size|Number|String|Tag|PV|[a-z0-9])[^ ,]*))?`)

// definitions returns the forms of a command from lvm2's own help.
func (p *peer) definitions(command string) (forms []form) {
	help, _, _ := p.lvm(command, "--longhelp")
	help, _, _ = strings.Cut(help, "Common variables for lvm")
	var common []definedOption
	var current *form
	oneOf := false
	for line := range strings.Lines(help) {
		line = strings.TrimSpace(line)
		rest, starts := strings.CutPrefix(line+" ", command+" ")
		switch {
		case strings.HasPrefix(line, "Common options"):
			current = &form{}
			continue
		case starts && !strings.HasPrefix(rest, "- ") && !strings.HasSuffix(strings.TrimSuffix(line, "..."), "."):
			forms = append(forms, form{})
			current, line = &forms[len(forms)-1], rest
		case line == "":
			if current != nil && (len(forms) == 0 || current != &forms[len(forms)-1]) {
				common = append(common, current.optional...)
			}
			current = nil
		}
		if current == nil || strings.Contains(line, "COMMON_OPTIONS") {
			continue
		}
		optional := strings.HasPrefix(line, "[ ")
		oneOf = oneOf || strings.HasPrefix(line, "( ")
		line = strings.TrimSuffix(line, " (implied)")
		takeOption := func(text string) string {
			m := optionSyntax.FindStringSubmatch(text)
			o, left := definedOption{m[1], m[2]}, ""
			if strings.HasPrefix(o.value, "PV") && !optional && !oneOf && command == "pvchange" {
				o.value, left = "", m[2]
			}
			switch {
			case optional:
				current.optional = append(current.optional, o)
			case oneOf:
				current.oneOf = append(current.oneOf, o)
			default:
				current.required = append(current.required, o)
			}
			return left
		}
		for word := range strings.FieldsSeq(optionSyntax.ReplaceAllStringFunc(line, takeOption)) {
			switch {
			case word == "...":
				current.positional[len(current.positional)-1] += "+"
			case len(word) > 1:
				current.positional = append(current.positional, map[bool]string{true: "?"}[optional]+word)
			}
		}
		oneOf = oneOf && !strings.HasSuffix(line, ")")
	}
	for i := range forms {
		forms[i].optional = append(forms[i].optional, common...)
	}
	return forms
}

// notDrawn lists the options that would direct a command away from the test's disks, or that change
// only the diagnostics.
const notDrawn = "devices devicesfile driverloaded help longhelp version debug journal"

// drawer generates random command lines from lvm2's definitions.
type drawer struct {
	*rand.Rand
	forms                map[string][]form
	devices, groups      []string
	volumes              []string // volumes are written as VG/LV.
	members, free, uuids []string
	backup               string
}

func (d *drawer) one(choices ...string) string {
	if len(choices) == 0 {
		return "none"
	}
	return choices[d.IntN(len(choices))]
}

func (d *drawer) rarely() bool { return d.IntN(12) == 0 }

// supported reports whether Blockhouse knows the options. Forms and options that it does not know
// are generated less often.
func supported(command string, options ...definedOption) bool {
	flags := faces[slices.IndexFunc(faces, func(f CompatCommand) bool { return f.Name == command })].Flags()
	return !slices.ContainsFunc(options, func(o definedOption) bool {
		return o.name == "type" && o.value != "linear" && o.value != "striped" || o.name == "mirrors" ||
			!slices.ContainsFunc(flags, func(f Flag) bool { return f.Name == o.name })
	})
}

// line generates a command line. Most of its options belong to one form, and a few to another form
// of the same command.
func (d *drawer) line(command string) []string {
	forms := d.forms[command]
	f := forms[d.IntN(len(forms))]
	for !supported(command, f.required...) && d.IntN(40) > 0 {
		f = forms[d.IntN(len(forms))]
	}
	options := slices.Clone(f.required)
	pick := func(from []definedOption) {
		o := from[d.IntN(len(from))]
		for !supported(command, o) && !d.rarely() {
			o = from[d.IntN(len(from))]
		}
		options = append(options, o)
	}
	for i := 0; len(f.oneOf) > 0 && i <= d.IntN(2); i++ {
		pick(f.oneOf)
	}
	for range d.IntN(4) {
		pick(f.optional)
	}
	other := forms[d.IntN(len(forms))]
	if d.rarely() {
		pick(slices.Concat(other.required, other.oneOf, other.optional))
	}
	for _, name := range []string{"yes", "force", "name"} {
		if i := slices.IndexFunc(f.optional, func(o definedOption) bool { return o.name == name }); i >= 0 && d.IntN(3) > 0 {
			options = append(options, f.optional[i])
		}
	}

	args, given := []string{command}, map[string]string{}
	for _, o := range options {
		if o.name == "size" && d.IntN(2) == 0 {
			o = definedOption{"extents", strings.Replace(o.value, "Size[m|UNIT]", "Number[PERCENT]", 1)}
		}
		value := d.value(command, o)
		old, repeated := given[o.name]
		if among(notDrawn, o.name) || repeated && o.name != "force" && (old == value || !d.rarely()) {
			continue
		}
		given[o.name], args = value, append(args, "--"+o.name)
		if o.value != "" {
			args = append(args, value)
		}
	}
	if _, ok := given["zero"]; command == "lvcreate" && !ok {
		args = append(args, "--zero", "n") // lvm2 needs device-mapper to zero a volume
	}
	return append(args, d.arguments(command, f, given)...)
}

func (d *drawer) arguments(command string, f form, given map[string]string) (args []string) {
	for _, kinds := range f.positional {
		n := 1
		if strings.HasPrefix(kinds, "?") && d.IntN(3) > 0 && command != "vgchange" ||
			given["select"] != "" && d.IntN(2) == 0 {
			n = 0
		}
		if strings.HasSuffix(kinds, "+") && d.IntN(4) == 0 {
			n++
		}
		for range n {
			choices := slices.DeleteFunc(strings.Split(strings.Trim(kinds, "?+"), "|"),
				func(k string) bool { return k == "Select" })
			if arg := d.argument(command, d.one(choices...), len(args)); !slices.Contains(args, arg) {
				args = append(args, arg)
			}
		}
	}
	return args
}

func (d *drawer) argument(command, kind string, position int) string {
	vg, volume := d.one(d.groups...), d.one(d.volumes...)
	_, lv, _ := strings.Cut(volume, "/")
	if d.rarely() {
		return d.one("", "/", vg+"/", vg+"//", "/"+volume, volume+"/", volume+"/x", volume, vg, lv, "/dev/"+vg+"/", "@",
			"@a b", "..",
			"a b", "/dev/mapper/"+strings.Replace(volume, "/", "-", 1)+"-real", "/dev/mapper/"+vg+"-",
			strings.Repeat("n", 122), "null")
	}
	switch kind {
	case "VG", "String":
		return d.one(vg, vg, vg, "/dev/"+vg)
	case "LV":
		if command == "lvrename" && position > 0 {
			return lv
		}
		return d.one(volume, volume, volume, "/dev/"+volume, "/dev/mapper/"+strings.Replace(volume, "/", "-", 1))
	case "VG_new":
		return d.one("vg0", "vg1", "vg2", "vg3")
	case "LV_new":
		return d.one("a", "b", "c", "d", "pv0", vg+"/e", "x_rmeta_0", "snapshot1")
	case "Tag":
		return "@" + d.one("t1", "t2")
	case "PV":
		likely := d.members
		if among("pvcreate pvremove vgcreate vgextend", command) {
			likely = d.free
		}
		pv := d.one(slices.Concat(likely, likely, likely, d.devices)...)
		if strings.HasPrefix(command, "lv") || command == "pvmove" {
			pv += d.one("", "", "", "", ":2-9", ":0-3:8-12", ":5+4", ":-6", ":7-", ":3-9999", ":9-2")
		}
		return pv
	}
	return volume // a volume of a type that only lvm2 changes
}

// settings are the values of --config.
var settings = []string{"global/test=1", "global/metadata_read_only=1", "devices/allow_mixed_block_sizes=1",
	"devices/issue_discards=1",
	"devices/data_alignment=192", "devices/default_data_alignment=2", "devices/pv_min_size=6000",
	"allocation/physical_extent_size=256",
	"metadata/pvmetadatacopies=2", "metadata/pvmetadatasize=255", "metadata/pvmetadataignore=1", "metadata/stripesize=16",
	"global { system_id_source = lvmlocal } local { system_id = one }", "global/locking_type=4",
	`global/system_id_source="lvmlocal" local { system_id="two" extra_system_ids=["one"] }`,
	"devices/require_restorefile_with_uuid=0",
	`devices/global_filter=["r|.*|"]`, "metadata/vgmetadatacopies=1", "devices {"}

func (d *drawer) value(command string, o definedOption) string {
	if o.value == "" {
		return ""
	}
	if d.IntN(40) == 0 && o.name != "select" && o.name != "config" {
		return d.one("", "-1", "0", "x", "1.5", "99999999999", "4k4", "a,b")
	}
	kind, sign := o.value, ""
	if signs, rest, ok := strings.Cut(kind, "]"); ok && kind[0] == '[' {
		kind, sign = rest, d.one(append(strings.Split(signs[1:], "|"), "")...)
	}
	byName := map[string][]string{
		"config": settings, "restorefile": {d.backup}, "file": {d.backup}, "uuid": d.uuids,
		"systemid": {"one", "two", "", "localhost", "o ne"},
		"name":     {"a", "b", "c", "d", "e", "f", "pv0", "vg0/g", "vg1/g", "pvmove0"}, "basevgname": {"vg9"},
		"select": {"lv_name=a", "lv_size>500k", "lv_size<=1M", "lv_tags=t1", "lv_tags={t1||t2}", "lv_tags=[t1,t2]",
			`lv_tags=""`, "lv_name=~^[a-c]$",
			`lv_name!~"a{1}"`, "vg_name=vg0", "vg_tags!=t1", "lv_count=0", "pv_used=0", "pv_tags=t2",
			"vg_name=vg0&&!(lv_name=b)", "data_percent<50",
			"lv_tags!={'t1'}", "lv_name!~{a}", "lv_name=~[ab]", "lv_name=~'a|'", "lv_size>-1", "lv_tags={t1,}",
			`lv_tags="t1#t2"`, "lv_tags!~t1",
			"lv_tags=[t1||t2]", "lv_tags=[t1,t1]", "lv_name!~^a.+", "lv_time>@-1", "lv_name=", "origin=o",
			"lv_time>2020-01-01", ""},
		"physicalextentsize": {"64k", "128k", "128k", "256k", "384k", "1m", "1k", "3k"}, "stripes": {"1", "2", "2", "3"},
		"stripesize":          {"4", "16k", "64", "256", "1m", "48"},
		"dataalignment":       {"4k", "64", "192k", "256", "768k", "1m", "3", "5m"},
		"dataalignmentoffset": {"4", "7s", "64k", "2m"}, "metadatasize": {"16k", "128k", "250k", "1", "1500k", "9m"},
		"bootloaderareasize": {"100k", "1"}, "setphysicalvolumesize": {"1m", "3m", "5000k", "7m", "7900k", "8m", "9m"},
	}
	switch {
	case byName[o.name] != nil:
		return d.one(byName[o.name]...)
	case strings.HasPrefix(kind, "Size"):
		return sign + d.one("100k", "256k", "0.3", "512K", "1", "1m", "700s", "1.5M", "131072b", "1000b", "3")
	case kind == "Number[PERCENT]" && d.IntN(2) == 0:
		return fmt.Sprint(sign, d.one("3", "10", "33", "50", "100", "150"), "%",
			d.one("FREE", "VG", "PVS", "LV", "free", "ORIGIN"))
	case kind == "Tag":
		return d.one("t1", "t2", "@t1")
	case kind == "PV":
		return d.one(d.devices...)
	case command == "lvcreate" && (o.name == "zero" || o.name == "wipesignatures"):
		return "n" // lvm2 needs device-mapper for "y"
	}
	if word := d.one(strings.Split(kind, "|")...); word != "Number" && word != "Number[PERCENT]" {
		return word
	}
	return sign + fmt.Sprint(1+d.IntN(9))
}
