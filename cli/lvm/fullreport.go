package lvm

import (
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/clvm/groups"
)

// part is one section of the full report.
type part struct {
	name     string // its name for --configreport
	kind     string
	segments bool
	defaults
}

var parts = []part{
	{"vg", "vg", false, defaults{ofVG, "vg_all", "", "", "vg_name"}},
	{"pv", "pv", false, defaults{ofPV, "pv_all", "", "", "pv_name"}},
	{"lv", "lv", false, defaults{ofLV, "lv_all", "", "", "vg_name,lv_name"}},
	{"pvseg", "pv", true, defaults{ofPVSeg, "", "pvseg_all,pv_uuid,lv_uuid", "", "pv_uuid,pvseg_start"}},
	{"seg", "lv", true, defaults{ofSeg, "", "seg_all,lv_uuid", "", "lv_uuid,seg_start"}},
}

// forSection returns a copy of the command with only the -o, -O and -S options that apply to one
// section. --configreport selects the section for the options that follow it. Options before any
// --configreport apply to the section named by first.
func (r *run) forSection(section, first string) *run {
	own := *r
	own.opts = map[string][]string{}
	for _, o := range r.order {
		if o[0] == "configreport" {
			first = o[1]
		}
		if first == section || !among("options sort select", o[0]) {
			own.opts[o[0]] = append(own.opts[o[0]], o[1])
		}
	}
	return &own
}

// part returns the report for one section.
func (r *run) part(x part) (*report, error) {
	own := r.forSection(x.name, "")
	if x.segments {
		own.opts["segments"] = []string{""}
	}
	p := &report{run: own, kind: x.kind, of: x.of}
	return p, p.choose(x.defaults)
}

// fullreport lists each group with all of its objects, followed by the orphan physical volumes.
func fullreport(r *run) error {
	var reports []*report
	for _, x := range parts {
		p, err := r.part(x)
		if err != nil {
			return err
		}
		reports = append(reports, p)
	}
	json := reports[0].look.isJSON()
	inv, err := r.scan(false)
	if err != nil {
		return err
	}

	all := r.namedGroups(inv)
	for _, g := range all {
		r.warnAboutGroup(g)
	}
	if len(r.args) == 0 && slices.ContainsFunc(inv.PVs, func(p *groups.PV) bool { return p.Group == nil }) {
		all = append(all, nil)
	}
	if json {
		fmt.Fprint(r.Out, jsonHead)
	}
	for i, g := range all {
		if err := r.report(inv, g, reports, json, i == 0); err != nil {
			return err
		}
	}
	if json {
		fmt.Fprint(r.Out, jsonFoot)
	}
	return inv.Close()
}

// report prints all sections for one group, or for the orphan physical volumes if g is nil.
func (r *run) report(inv *groups.Inventory, g *groups.Group, reports []*report, json, first bool) error {
	if json {
		if !first {
			fmt.Fprintln(r.Out, "          ,")
		}
		fmt.Fprintln(r.Out, "          {")
	}
	first = true
	for _, p := range reports {
		if g == nil && p.kind != "pv" {
			continue
		}
		table := p.table(p.rows(inv, func(x *row) bool { return x.g == g }))
		if !json {
			p.plain(table)
			continue
		}
		if !first {
			fmt.Fprintln(r.Out, "              ,")
		}
		first = false
		if err := p.json(table); err != nil {
			return err
		}
	}
	if json {
		fmt.Fprintln(r.Out, "          }")
	}
	return nil
}
