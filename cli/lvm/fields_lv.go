package lvm

import (
	"fmt"
	"strconv"
	"time"

	"github.com/blockhouse-san/blockhouse/clvm/meta"
)

// volumeFields lists the fields of logical volumes.
var volumeFields = []field{
	{"lv_uuid", "LV UUID", ofLV, false, str(func(r *row) string { return r.lv.ID.String() })},
	{"lv_name", "LV", ofLV, false, str(func(r *row) string {
		if r.hidden() {
			return "[" + r.lv.Name + "]"
		}
		return r.lv.Name
	})},
	{"lv_full_name", "LV", ofLV, false, str(func(r *row) string { return r.vg().Name + "/" + r.lv.Name })},
	{"lv_path", "Path", ofLV, false, str(func(r *row) string {
		if r.hidden() {
			return ""
		}
		return "/dev/" + r.vg().Name + "/" + r.lv.Name
	})},
	{"lv_dm_path", "DMPath", ofLV, false,
		str(func(r *row) string { return "/dev/mapper/" + mapperName(r.vg().Name, r.lv.Name) })},
	{"lv_parent", "Parent", ofLV, false, str(func(r *row) string {
		if !r.hidden() || r.role().target == 'C' { // lvm2 shows no parent for the origin and the pool of a cache
			return ""
		}
		return r.bracketIfHidden(r.g.UsedBy(r.lv))
	})},
	{"lv_layout", "Layout", ofLV, false, str(func(r *row) string { return orDefault(r.role().layout, segType(r.lv)) })},
	{"lv_role", "Role", ofLV, false, str(func(r *row) string {
		return orDefault(r.role().words, map[bool]string{true: "public", false: "private"}[r.lv.Is(meta.Visible)])
	})},
	{"lv_initial_image_sync", "InitImgSyn", ofLV, false, none},
	{"lv_image_synced", "ImgSynced", ofLV, false, none},
	{"lv_merging", "Merging", ofLV, false, none},
	{"lv_converting", "Converting", ofLV, false, none},
	{"lv_allocation_policy", "AllocPol", ofLV, false,
		str(func(r *row) string { return orDefault(r.lv.Policy, meta.Inherit) })},
	{"lv_allocation_locked", "AllocLock", ofLV, false,
		word(func(r *row) bool { return r.lv.Is("LOCKED") }, "allocation locked")},
	{"lv_fixed_minor", "FixMin", ofLV, false, word(func(r *row) bool { return r.lv.Is("FIXED_MINOR") }, "fixed minor")},
	{"lv_skip_activation", "SkipAct", ofLV, false,
		word(func(r *row) bool { return r.lv.Is("ACTIVATION_SKIP") }, "skip activation")},
	{"lv_autoactivation", "AutoAct", ofLV, false, word(func(r *row) bool { return !r.lv.Is("NOAUTOACTIVATE") },
		"enabled")},
	{"lv_when_full", "WhenFull", ofLV, false, none},
	{"lv_active", "Active", ofLV, false, str(func(r *row) string { return r.ifActive("active") })},
	{"lv_active_locally", "ActLocal", ofLV, false, str(func(r *row) string { return r.ifActive("active locally") })},
	{"lv_active_remotely", "ActRemote", ofLV, false, str(func(r *row) string { return r.ifActive("") })},
	{"lv_active_exclusively", "ActExcl", ofLV, false,
		str(func(r *row) string { return r.ifActive("active exclusively") })},
	{"lv_major", "Maj", ofLV, true, func(r *row) cell { return signed(r.lv.Number("major")) }},
	{"lv_minor", "Min", ofLV, true, func(r *row) cell { return signed(r.lv.Number("minor")) }},
	{"lv_read_ahead", "Rahead", ofLV, true, func(r *row) cell {
		if n := r.lv.ReadAhead(); n >= 0 {
			return cell{r.u.size(uint64(n) * meta.SectorSize), float64(n) * meta.SectorSize}
		}
		return cell{text: "auto"}
	}},
	{"lv_size", "LSize", ofLV, true, size(func(r *row) uint64 { return r.lv.Extents() * r.extent() })},
	{"lv_metadata_size", "MSize", ofLV, true, none},
	{"seg_count", "#Seg", ofLV, true, num(func(r *row) uint64 { return uint64(len(r.lv.Segments)) })},
	{"origin", "Origin", ofLV, false,
		str(func(r *row) string {
			return orDefault(r.role().origin, r.bracketIfHidden(r.setting("origin", "external_origin")))
		})},
	{"origin_uuid", "Origin UUID", ofLV, false, none},
	{"origin_size", "OSize", ofLV, true, none},
	{"lv_ancestors", "Ancestors", ofLV, false, none},
	{"lv_full_ancestors", "FAncestors", ofLV, false, none},
	{"lv_descendants", "Descendants", ofLV, false, none},
	{"lv_full_descendants", "FDescendants", ofLV, false, none},
	{"raid_mismatch_count", "Mismatches", ofLV, true, none},
	{"raid_sync_action", "SyncAction", ofLV, false, none},
	{"raid_write_behind", "WBehind", ofLV, true, none},
	{"raid_min_recovery_rate", "MinSync", ofLV, true, none},
	{"raid_max_recovery_rate", "MaxSync", ofLV, true, none},
	{"raidintegritymode", "IntegMode", ofLV, false, none},
	{"raidintegrityblocksize", "IntegBlkSize", ofLV, true, minusOne},
	{"integritymismatches", "IntegMismatches", ofLV, true, none},
	{"move_pv", "Move", ofLV, false, none},
	{"move_pv_uuid", "Move UUID", ofLV, false, none},
	{"convert_lv", "Convert", ofLV, false, none},
	{"convert_lv_uuid", "Convert UUID", ofLV, false, none},
	{"mirror_log", "Log", ofLV, false, str(func(r *row) string { return r.setting("mirror_log") })},
	{"mirror_log_uuid", "Log UUID", ofLV, false, none},
	{"data_lv", "Data", ofLV, false, str(func(r *row) string { return r.poolPart("pool", "data") })},
	{"data_lv_uuid", "Data UUID", ofLV, false, none},
	{"metadata_lv", "Meta", ofLV, false, str(func(r *row) string { return r.poolPart("metadata") })},
	{"metadata_lv_uuid", "Meta UUID", ofLV, false, none},
	{"pool_lv", "Pool", ofLV, false,
		str(func(r *row) string { return r.bracketIfHidden(r.setting("thin_pool", "cache_pool", "vdo_pool")) })},
	{"pool_lv_uuid", "Pool UUID", ofLV, false, none},
	{"lv_tags", "LV Tags", ofLV, false, str(func(r *row) string { return sorted(r.lv.Tags) })},
	{"lv_profile", "LProfile", ofLV, false, str(func(r *row) string { return r.lv.Profile })},
	{"lv_lockargs", "LLockArgs", ofLV, false, str(func(r *row) string { return r.lv.LockArgs })},
	{"lv_time", "CTime", ofLV, false, func(r *row) cell {
		if r.lv.Created == 0 {
			return cell{}
		}
		c := cell{strconv.FormatInt(r.lv.Created, 10), float64(r.lv.Created)}
		if r.times != nil { // a command that makes changes only compares the number
			c.text = r.times.FormatString(time.Unix(r.lv.Created, 0))
		}
		return c
	}},
	{"lv_time_removed", "RTime", ofLV, false, none},
	{"lv_host", "Host", ofLV, false, str(func(r *row) string { return r.lv.Host })},
	{"lv_modules", "Modules", ofLV, false, none},
	{"lv_historical", "Historical", ofLV, false, none},
	{"writecache_block_size", "WCacheBlkSize", ofLV, true, minusOne},
	{"lv_kernel_major", "KMaj", ofLV, true, func(r *row) cell { return r.kernelNumber(0) }},
	{"lv_kernel_minor", "KMin", ofLV, true, func(r *row) cell { return r.kernelNumber(1) }},
	{"lv_kernel_read_ahead", "KRahead", ofLV, true, (*row).kernelReadAhead},
	{"lv_permissions", "LPerms", ofLV, false, str(func(r *row) string {
		if !r.lv.Is(meta.Write) {
			return "read-only"
		}
		return orDefault(r.kernelFlag(func(dir string) bool { return sysfs(dir, "ro") == "1" }, "read-only-override"),
			"writeable")
	})},
	{"lv_suspended", "Suspended", ofLV, false, str(func(r *row) string {
		return r.kernelFlag(func(dir string) bool { return sysfs(dir, "dm/suspended") == "1" }, "suspended")
	})},
	{"lv_live_table", "LiveTable", ofLV, false,
		str(func(r *row) string { return r.kernelFlag(func(string) bool { return true }, "live table present") })},
	{"lv_inactive_table", "InactiveTable", ofLV, false,
		str(func(r *row) string { return r.kernelFlag(func(string) bool { return false }, "inactive table present") })},
	{"lv_device_open", "DevOpen", ofLV, false,
		str(func(r *row) string { return r.kernelFlag(func(string) bool { return r.isOpen(r.vg(), r.lv) }, "open") })},
	{"data_percent", "Data%", ofLV, true, none},
	{"snap_percent", "Snap%", ofLV, true, none},
	{"metadata_percent", "Meta%", ofLV, true, none},
	{"copy_percent", "Cpy%Sync", ofLV, true, none},
	{"sync_percent", "Cpy%Sync", ofLV, true, none},
	{"cache_total_blocks", "CacheTotalBlocks", ofLV, true, none},
	{"cache_used_blocks", "CacheUsedBlocks", ofLV, true, none},
	{"cache_dirty_blocks", "CacheDirtyBlocks", ofLV, true, none},
	{"cache_read_hits", "CacheReadHits", ofLV, true, none},
	{"cache_read_misses", "CacheReadMisses", ofLV, true, none},
	{"cache_write_hits", "CacheWriteHits", ofLV, true, none},
	{"cache_write_misses", "CacheWriteMisses", ofLV, true, none},
	{"kernel_cache_settings", "KCacheSettings", ofLV, false, none},
	{"kernel_cache_policy", "KCachePolicy", ofLV, false, none},
	{"kernel_metadata_format", "KMFmt", ofLV, true, none},
	{"lv_health_status", "Health", ofLV, false, none},
	{"kernel_discards", "KDiscards", ofLV, false, none},
	{"lv_check_needed", "CheckNeeded", ofLV, false, unknown},
	{"lv_merge_failed", "MergeFailed", ofLV, false, unknown},
	{"lv_snapshot_invalid", "SnapInvalid", ofLV, false, unknown},
	{"vdo_operating_mode", "VDOOperatingMode", ofLV, false, none},
	{"vdo_compression_state", "VDOCompressionState", ofLV, false, none},
	{"vdo_index_state", "VDOIndexState", ofLV, false, none},
	{"vdo_used_size", "VDOUsedSize", ofLV, true, none},
	{"vdo_saving_percent", "VDOSaving%", ofLV, true, none},
	{"writecache_total_blocks", "WCacheTotalBlocks", ofLV, true, none},
	{"writecache_free_blocks", "WCacheFreeBlocks", ofLV, true, none},
	{"writecache_writeback_blocks", "WCacheWritebackBlocks", ofLV, true, none},
	{"writecache_error", "WCacheErrors", ofLV, true, none},
	{"lv_attr", "Attr", ofLV, false, str(func(r *row) string { return r.lvAttr() })},
}

// segmentFields lists the fields of logical volume segments.
var segmentFields = []field{
	{"segtype", "Type", ofSeg, false, str(func(r *row) string { return typeOf(r.seg) })},
	{"stripes", "#Str", ofSeg, true, num((*row).stripes)},
	{"data_stripes", "#DStr", ofSeg, true, num((*row).stripes)},
	{"reshape_len", "RSize", ofSeg, true, none},
	{"reshape_len_le", "RSize", ofSeg, true, none},
	{"data_copies", "#Cpy", ofSeg, true, func(r *row) cell {
		if r.seg.Type == freeSegment {
			return cell{}
		}
		return signed(1)
	}},
	{"data_offset", "DOff", ofSeg, true, none},
	{"new_data_offset", "NOff", ofSeg, true, none},
	{"parity_chunks", "#Par", ofSeg, true, func(r *row) cell {
		if r.seg.Type == freeSegment {
			return signed(1<<32 - 1) // LVM2 prints this value for "none"
		}
		return cell{}
	}},
	{"stripe_size", "Stripe", ofSeg, true, size(func(r *row) uint64 { return r.seg.StripeSize * meta.SectorSize })},
	{"region_size", "Region", ofSeg, true,
		size(func(r *row) uint64 { return r.numericSetting("region_size") * meta.SectorSize })},
	{"chunk_size", "Chunk", ofSeg, true, size(func(r *row) uint64 {
		if x := r.role(); x.snapshot {
			v, _ := x.segment.Setting("chunk_size")
			return uint64(max(0, v.Int)) * meta.SectorSize
		}
		for _, pool := range listed(r.seg, "cache_pool") {
			if x := r.use.roles[pool]; x != nil && x.segment != nil {
				v, _ := x.segment.Setting("chunk_size")
				return uint64(max(0, v.Int)) * meta.SectorSize
			}
		}
		return r.numericSetting("chunk_size") * meta.SectorSize
	})},
	{"thin_count", "#Thins", ofSeg, true, func(r *row) cell {
		if r.seg.Type != "thin-pool" {
			return cell{}
		}
		return signed(int64(r.role().thin))
	}},
	{"discards", "Discards", ofSeg, false, str(func(r *row) string { return r.inPool("discards") })},
	{"cache_metadata_format", "CMFmt", ofSeg, true, none},
	{"cache_mode", "CacheMode", ofSeg, false, none},
	{"zero", "Zero", ofSeg, false, str(func(r *row) string {
		switch p := r.pool(); {
		case p.zero:
			return "zero"
		case p.segment != nil && p.segment.Type == "thin-pool":
			return ""
		}
		return unknownValue
	})},
	{"transaction_id", "TransId", ofSeg, true, func(r *row) cell { return r.optionalSetting("transaction_id") }},
	{"thin_id", "ThId", ofSeg, true, func(r *row) cell { return r.optionalSetting("device_id") }},
	{"seg_start", "Start", ofSeg, true, size(func(r *row) uint64 { return r.seg.Start * r.extent() })},
	{"seg_start_pe", "Start", ofSeg, true, num(func(r *row) uint64 { return r.seg.Start })},
	{"seg_size", "SSize", ofSeg, true, size(func(r *row) uint64 { return r.seg.Extents * r.extent() })},
	{"seg_size_pe", "SSize", ofSeg, true, num(func(r *row) uint64 { return r.seg.Extents })},
	{"seg_tags", "Seg Tags", ofSeg, false, str(func(r *row) string { return sorted(r.seg.Tags) })},
	{"seg_pe_ranges", "PE Ranges", ofSeg, false, str(func(r *row) string { return r.segmentLocations(" ", rangeOf) })},
	{"seg_le_ranges", "LE Ranges", ofSeg, false, str(func(r *row) string { return r.segmentLocations(",", rangeOf) })},
	{"seg_metadata_le_ranges", "Metadata LE Ranges", ofSeg, false, none},
	{"devices", "Devices", ofSeg, false, str(func(r *row) string {
		return r.segmentLocations(",", func(d string, from, _ uint64) string { return fmt.Sprintf("%s(%d)", d, from) })
	})},
	{"metadata_devices", "Metadata Devs", ofSeg, false, none},
	{"seg_monitor", "Monitor", ofSeg, false, none},
	{"cache_policy", "CachePolicy", ofSeg, false, none},
	{"cache_settings", "CacheSettings", ofSeg, false, none},
	{"vdo_compression", "VDOCompression", ofSeg, false, none},
	{"vdo_deduplication", "VDODeduplication", ofSeg, false, none},
	{"vdo_use_metadata_hints", "VDOMetadataHints", ofSeg, false, none},
	{"vdo_minimum_io_size", "VDOMinimumIOSize", ofSeg, true, none},
	{"vdo_block_map_cache_size", "VDOBlockMapCacheSize", ofSeg, true, none},
	{"vdo_block_map_era_length", "VDOBlockMapEraLength", ofSeg, true, none},
	{"vdo_use_sparse_index", "VDOSparseIndex", ofSeg, false, none},
	{"vdo_index_memory_size", "VDOIndexMemorySize", ofSeg, true, none},
	{"vdo_slab_size", "VDOSlabSize", ofSeg, true, none},
	{"vdo_ack_threads", "VDOAckThreads", ofSeg, true, none},
	{"vdo_bio_threads", "VDOBioThreads", ofSeg, true, none},
	{"vdo_bio_rotation", "VDOBioRotation", ofSeg, true, none},
	{"vdo_cpu_threads", "VDOCPUThreads", ofSeg, true, none},
	{"vdo_hash_zone_threads", "VDOHashZoneThreads", ofSeg, true, none},
	{"vdo_logical_threads", "VDOLogicalThreads", ofSeg, true, none},
	{"vdo_physical_threads", "VDOPhysicalThreads", ofSeg, true, none},
	{"vdo_max_discard", "VDOMaxDiscard", ofSeg, true, none},
	{"vdo_write_policy", "VDOWritePolicy", ofSeg, false, none},
	{"vdo_header_size", "VDOHeaderSize", ofSeg, true, none},
}
