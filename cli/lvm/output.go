package lvm

import (
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// style controls how a report is printed. Command-line options override the section "report" of
// lvm.conf.
type style struct {
	format    string // format is basic, json or json_std.
	headings  int64  // headings is 0 for none, 1 for titles and 2 for field names.
	separator string
	indent    string // indent starts each line.

	aligned, prefixes, quoted, rows, binary bool
}

func (r *run) style() style {
	c := r.conf
	s := style{
		format:    orDefault(r.opt("reportformat"), c.Str("report/output_format", "basic")),
		headings:  c.Int("report/headings", 1),
		separator: c.Str("report/separator", " "),
		indent:    r.indent(),
		aligned:   r.has("aligned") || !r.has("separator") && c.Bool("report/aligned", true),
		prefixes:  r.has("nameprefixes") || c.Bool("report/prefixes", false),
		quoted:    !r.has("unquoted") && c.Bool("report/quoted", true),
		rows:      r.has("rows") || c.Bool("report/columns_as_rows", false),
		binary:    r.has("binary") || c.Bool("report/binary_values_as_numeric", false),
	}
	if r.has("noheadings") {
		s.headings = 0
	}
	if r.has("separator") {
		s.separator = r.opt("separator")
	}
	s.binary = s.binary || s.format == "json_std"
	return s
}

func (s style) isJSON() bool { return s.format != "basic" }

// print writes the report in the requested format.
func (p *report) print(rows []*row) error {
	table := p.table(rows)
	if !p.look.isJSON() {
		p.plain(table)
		return nil
	}
	fmt.Fprint(p.Out, jsonHead+"          {\n")
	if err := p.json(table); err != nil {
		return err
	}
	fmt.Fprint(p.Out, "          }\n"+jsonFoot)
	return nil
}

// These strings enclose the reports in lvm2's JSON document.
const (
	jsonHead = "  {\n      \"report\": [\n"
	jsonFoot = "      ]\n  }\n"
)

// section returns lvm2's name for the kind of the report.
func (p *report) section() string {
	if p.has("segments") {
		return map[string]string{"vg": "vg", "pv": "pvseg", "lv": "seg"}[p.kind]
	}
	return p.kind
}

// json writes one report as a list in the JSON document.
func (p *report) json(table [][]string) error {
	fmt.Fprintf(p.Out, "              %q: [\n", p.section())
	for i, cells := range table {
		var members []string
		for k, s := range cells {
			var b strings.Builder
			e := json.NewEncoder(&b)
			e.SetEscapeHTML(false) // sizes may contain <
			if err := e.Encode(p.jsonValue(p.cols[k], s)); err != nil {
				return err
			}
			members = append(members, fmt.Sprintf("%q:%s", p.cols[k].name, strings.TrimSpace(b.String())))
		}
		comma := ","
		if i == len(table)-1 {
			comma = ""
		}
		fmt.Fprintf(p.Out, "                  {%s}%s\n", strings.Join(members, ", "), comma)
	}
	fmt.Fprint(p.Out, "              ]\n")
	return nil
}

// jsonValue returns the JSON value of a cell. It is a string, except that the format json_std also
// uses numbers and lists.
func (p *report) jsonValue(f *field, text string) any {
	switch {
	case p.look.format != "json_std" || isSize(f):
	case among(listFields, f.name):
		return append([]string{}, list(text)...)
	case f.right || yesOrNo(f.name):
		if text == "" {
			return nil
		}
		if n, err := strconv.ParseInt(text, 10, 64); err == nil {
			return n
		}
	}
	return text
}

// listFields are the fields whose value is a list.
const listFields = "lv_tags vg_tags pv_tags seg_tags lv_layout lv_role lv_modules lv_ancestors lv_full_ancestors " +
	"lv_descendants lv_full_descendants devices metadata_devices seg_le_ranges seg_metadata_le_ranges"

// rightAligned reports whether a column is right-aligned.
func rightAligned(f *field) bool {
	return f.right && f.name != "pv_major" && f.name != "pv_minor" || yesOrNo(f.name)
}

// booleanFields lists the boolean fields, which --binary shows as 1, 0 or -1.
const booleanFields = "lv_initial_image_sync lv_image_synced lv_merging lv_converting lv_allocation_locked lv_fixed_minor " +
	"lv_skip_activation lv_autoactivation lv_active_locally lv_active_remotely lv_active_exclusively lv_historical " +
	"lv_suspended " +
	"lv_live_table lv_inactive_table lv_device_open lv_check_needed lv_merge_failed lv_snapshot_invalid zero " +
	"vg_extendable vg_exported vg_autoactivation vg_partial vg_clustered vg_shared " +
	"pv_allocatable pv_exported pv_missing pv_in_use pv_duplicate"

func yesOrNo(field string) bool { return among(booleanFields, field) }

func binary(text string) string {
	switch text {
	case "":
		return "0"
	case unknownValue:
		return "-1"
	}
	return "1"
}

// widths lists the columns that have a minimum width, by that width.
var widths = map[int]string{
	3: "pv_pe_count", 4: "lv_name", 6: "data_percent snap_percent metadata_percent", 7: "pe_start vg_shared",
	8: "lv_permissions",
	9: "pv_mda_free pv_mda_size vg_mda_free vg_mda_size",
	10: "pv_name lv_layout lv_role lv_image_synced lv_merging lv_allocation_policy lv_allocation_locked lv_fixed_minor " +
		"lv_active_locally lv_active_remotely lv_active_exclusively lv_host lv_suspended lv_device_open pv_exported " +
		"pv_missing " +
		"vg_permissions vg_exported vg_partial vg_allocation_policy vg_clustered",
	15: "lv_skip_activation lv_when_full lv_health_status lv_check_needed lv_merge_failed lv_snapshot_invalid",
	16: "cache_used_blocks cache_read_hits cache_read_misses cache_write_hits",
	18: "kernel_cache_settings kernel_cache_policy",
	20: "lv_live_table lv_inactive_table",
	26: "lv_time lv_time_removed",
	38: "lv_uuid pv_uuid vg_uuid origin_uuid move_pv_uuid convert_lv_uuid mirror_log_uuid data_lv_uuid " +
		"metadata_lv_uuid pool_lv_uuid",
}

func minWidth(field string) int {
	for n, names := range widths {
		if among(names, field) {
			return n
		}
	}
	return 0
}

// column is a column of a plain report.
type column struct {
	head  string
	cells []string
}

// plain writes the report as text.
func (p *report) plain(table [][]string) {
	s := p.look
	if len(table) == 0 && !s.rows {
		return
	}
	var columns []column
	// lvm2 ends the headings with a separator if the last column is omitted.
	end := ""
	for k, f := range p.cols {
		c := column{head: f.head}
		for _, cells := range table {
			c.cells = append(c.cells, cells[k])
		}
		end = s.separator
		if !slices.Contains(p.compact, f) || strings.Join(c.cells, "") != "" {
			columns, end = append(columns, s.decorate(f, c)), ""
		}
	}
	line := func(cells []string) { fmt.Fprintln(p.Out, s.indent+strings.Join(cells, s.separator)+end) }
	first := 1
	if s.headings > 0 {
		first = 0
	}
	if first > 0 || s.rows {
		end = ""
	}
	if s.rows {
		for _, c := range columns {
			line(append([]string{c.head}, c.cells...)[first:])
		}
		return
	}
	for i := first; i <= len(table); i++ {
		var cells []string
		for _, c := range columns {
			if i == 0 {
				cells = append(cells, c.head)
			} else {
				cells = append(cells, c.cells[i-1])
			}
		}
		line(cells)
		end = ""
	}
}

// decorate adds the name prefixes or the padding to a column.
func (s style) decorate(f *field, c column) column {
	if s.headings == 2 {
		c.head = f.name
	}
	if s.prefixes {
		quote := map[bool]string{true: "'"}[s.quoted]
		for i, text := range c.cells {
			c.cells[i] = "LVM2_" + strings.ToUpper(f.name) + "=" + quote + text + quote
		}
	}
	if s.prefixes || s.rows || !s.aligned {
		return c
	}
	width := max(minWidth(f.name), len(c.head)) // a heading counts even if it is not shown
	for _, text := range c.cells {
		width = max(width, len([]rune(text)))
	}
	c.head = fmt.Sprintf("%-*s", width, c.head)
	if !rightAligned(f) {
		width = -width
	}
	for i, text := range c.cells {
		c.cells[i] = fmt.Sprintf("%*s", width, text)
	}
	return c
}
