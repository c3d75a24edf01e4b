package lvm

import (
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/clvm/groups"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
)

// labelFields is the number of leading diskFields that depend only on the label.
const labelFields = 9

// diskFields lists the fields of physical volumes.
var diskFields = []field{
	{"pv_fmt", "Fmt", ofPV, false, word(func(r *row) bool { return r.id() != "" }, "lvm2")},
	{"pv_uuid", "PV UUID", ofPV, false, str((*row).id)},
	{"dev_size", "DevSize", ofPV, true, size(func(r *row) uint64 {
		if r.pv == nil {
			return 0
		}
		return uint64(r.pv.Size)
	})},
	{"pv_name", "PV", ofPV, false, str((*row).device)},
	{"pv_major", "Maj", ofPV, true, func(r *row) cell { return signed(r.number(unix.Major)) }},
	{"pv_minor", "Min", ofPV, true, func(r *row) cell { return signed(r.number(unix.Minor)) }},
	{"pv_mda_free", "PMdaFree", ofPV, true, size(func(r *row) uint64 { return mdaFree([]*groups.PV{r.pv}) })},
	{"pv_mda_size", "PMdaSize", ofPV, true, size(func(r *row) uint64 { return mdaSize([]*groups.PV{r.pv}) })},
	{"pv_ext_vsn", "PExtVsn", ofPV, true, num(func(r *row) uint64 { return uint64(r.label().Version) })},
	{"pe_start", "1st PE", ofPV, true, size(func(r *row) uint64 {
		if r.pv == nil || len(r.pv.Label.Data) == 0 {
			return 0
		}
		return r.pv.Label.Data[0].Offset
	})},
	{"pv_size", "PSize", ofPV, true, size(func(r *row) uint64 {
		if r.m == nil {
			return r.pv.Label.Size
		}
		return r.m.Extents * r.extent()
	})},
	{"pv_free", "PFree", ofPV, true, ifCounted(size((*row).pvFree))},
	{"pv_used", "Used", ofPV, true, ifCounted(size(func(r *row) uint64 {
		if r.m == nil {
			return 0
		}
		return r.use.taken[r.m] * r.extent()
	}))},
	{"pv_attr", "Attr", ofPV, false, str((*row).pvAttr)},
	{"pv_allocatable", "Allocatable", ofPV, false,
		word(func(r *row) bool { return r.m != nil && r.m.Is(meta.Allocatable) }, "allocatable")},
	{"pv_exported", "Exported", ofPV, false, groupWord(func(g *groups.Group) bool { return g.Is(meta.Exported) },
		"exported")},
	{"pv_missing", "Missing", ofPV, false, word(func(r *row) bool { return r.pv == nil }, "missing")},
	{"pv_pe_count", "PE", ofPV, true, num(func(r *row) uint64 {
		if r.m == nil {
			return 0
		}
		return r.m.Extents
	})},
	{"pv_pe_alloc_count", "Alloc", ofPV, true, ifCounted(num(func(r *row) uint64 {
		if r.m == nil {
			return 0
		}
		return r.use.taken[r.m]
	}))},
	{"pv_tags", "PV Tags", ofPV, false, str(func(r *row) string {
		if r.m == nil {
			return ""
		}
		return sorted(r.m.Tags)
	})},
	{"pv_mda_count", "#PMda", ofPV, true, num(func(r *row) uint64 { return mdas([]*groups.PV{r.pv}, false) })},
	{"pv_mda_used_count", "#PMdaUse", ofPV, true, num(func(r *row) uint64 { return mdas([]*groups.PV{r.pv}, true) })},
	{"pv_ba_start", "BA Start", ofPV, true, size(func(r *row) uint64 { return r.boot().Offset })},
	{"pv_ba_size", "BA Size", ofPV, true, size(func(r *row) uint64 { return r.boot().Size })},
	{"pv_in_use", "PInUse", ofPV, false, word(func(r *row) bool { return r.g != nil }, "used")},
	{"pv_duplicate", "Duplicate", ofPV, false, word(func(r *row) bool { return r.pv != nil && r.pv.Twin != "" },
		"duplicate")},
	{"pv_device_id", "DeviceID", ofPV, false, str(func(r *row) string { return r.member().DeviceID })},
	{"pv_device_id_type", "DeviceIDType", ofPV, false, str(func(r *row) string { return r.member().DeviceIDType })},
}

// extentFields lists the fields of physical volume segments.
var extentFields = []field{
	{"pvseg_start", "Start", ofPVSeg, true, num(func(r *row) uint64 { return r.part.Start })},
	{"pvseg_size", "SSize", ofPVSeg, true, num(func(r *row) uint64 { return r.part.Extents })},
}

// groupFields lists the fields of volume groups.
var groupFields = []field{
	{"vg_fmt", "Fmt", ofVG, false, textOf(func(g *groups.Group) string { return g.Format })},
	{"vg_uuid", "VG UUID", ofVG, false, textOf(func(g *groups.Group) string { return g.ID.String() })},
	{"vg_name", "VG", ofVG, false, textOf(func(g *groups.Group) string { return g.Name })},
	{"vg_attr", "Attr", ofVG, false, textOf(vgAttr)},
	{"vg_permissions", "VPerms", ofVG, false, textOf(func(g *groups.Group) string {
		return map[bool]string{true: "writeable", false: "read-only"}[g.Is(meta.Write)]
	})},
	{"vg_extendable", "Extendable", ofVG, false,
		groupWord(func(g *groups.Group) bool { return g.Is(meta.Resizeable) }, "extendable")},
	{"vg_exported", "Exported", ofVG, false, groupWord(func(g *groups.Group) bool { return g.Is(meta.Exported) },
		"exported")},
	{"vg_autoactivation", "AutoAct", ofVG, false,
		groupWord(func(g *groups.Group) bool { return !g.Is("NOAUTOACTIVATE") }, "enabled")},
	{"vg_partial", "Partial", ofVG, false, groupWord(func(g *groups.Group) bool { return len(g.Missing) > 0 },
		"partial")},
	{"vg_allocation_policy", "AllocPol", ofVG, false,
		textOf(func(g *groups.Group) string { return orDefault(g.Policy, meta.Normal) })},
	{"vg_clustered", "Clustered", ofVG, false, groupWord(func(g *groups.Group) bool { return g.Is(meta.Clustered) },
		"clustered")},
	{"vg_shared", "Shared", ofVG, false, groupWord(func(g *groups.Group) bool { return g.Shared() }, "shared")},
	{"vg_size", "VSize", ofVG, true, size(func(r *row) uint64 {
		if r.g == nil {
			return 0
		}
		return r.g.Extents() * r.extent()
	})},
	{"vg_free", "VFree", ofVG, true, ifCounted(size(func(r *row) uint64 {
		if r.g == nil {
			return 0
		}
		return (r.g.Extents() - r.use.all) * r.extent()
	}))},
	{"vg_sysid", "SYS ID", ofVG, false, textOf(func(g *groups.Group) string { return g.SystemID })},
	{"vg_systemid", "System ID", ofVG, false, textOf(func(g *groups.Group) string { return g.SystemID })},
	{"vg_lock_type", "LockType", ofVG, false, textOf(func(g *groups.Group) string { return g.LockType })},
	{"vg_lock_args", "VLockArgs", ofVG, false, textOf(func(g *groups.Group) string { return g.LockArgs })},
	{"vg_extent_size", "Ext", ofVG, true, size(func(r *row) uint64 {
		if r.g == nil {
			return 0
		}
		return r.extent()
	})},
	{"vg_extent_count", "#Ext", ofVG, true, num(func(r *row) uint64 {
		if r.g == nil {
			return 0
		}
		return r.g.Extents()
	})},
	{"vg_free_count", "Free", ofVG, true, ifCounted(num(func(r *row) uint64 {
		if r.g == nil {
			return 0
		}
		return r.g.Extents() - r.use.all
	}))},
	{"max_lv", "MaxLV", ofVG, true, countOf(func(g *groups.Group) int { return int(g.MaxLV) })},
	{"max_pv", "MaxPV", ofVG, true, countOf(func(g *groups.Group) int { return int(g.MaxPV) })},
	{"pv_count", "#PV", ofVG, true, countOf(func(g *groups.Group) int { return len(g.Group.PVs) })},
	{"vg_missing_pv_count", "#PV Missing", ofVG, true, countOf(func(g *groups.Group) int { return len(g.Missing) })},
	{"lv_count", "#LV", ofVG, true, countOf(countVisible)},
	{"snap_count", "#SN", ofVG, true, countOf(func(g *groups.Group) (n int) {
		for _, v := range g.LVs {
			if segType(v) == "snapshot" {
				n++
			}
		}
		return n
	})},
	{"vg_seqno", "Seq", ofVG, true, countOf(func(g *groups.Group) int { return int(g.Seqno) })},
	{"vg_tags", "VG Tags", ofVG, false, textOf(func(g *groups.Group) string { return sorted(g.Tags) })},
	{"vg_profile", "VProfile", ofVG, false, textOf(func(g *groups.Group) string { return g.Profile })},
	{"vg_mda_count", "#VMda", ofVG, true, countOf(func(g *groups.Group) int { return int(mdas(g.PVs, false)) })},
	{"vg_mda_used_count", "#VMdaUse", ofVG, true, countOf(func(g *groups.Group) int { return int(mdas(g.PVs, true)) })},
	{"vg_mda_free", "VMdaFree", ofVG, true, sizeOf(func(g *groups.Group) int { return int(mdaFree(g.PVs)) })},
	{"vg_mda_size", "VMdaSize", ofVG, true, sizeOf(func(g *groups.Group) int { return int(mdaSize(g.PVs)) })},
	{"vg_mda_copies", "#VMdaCps", ofVG, true, (*row).mdaCopies},
}
