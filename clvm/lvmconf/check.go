package lvmconf

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/blockhouse-san/blockhouse/clvm/text"
)

// Scope is a set of kinds of commands.
type Scope uint8

// The kinds of commands that a setting can affect.
const (
	Changes Scope = 1 << iota // Changes are commands that write to a disk.
	Reports                   // Reports are commands that print volumes.
)

// rule describes settings that affect the result of a command.
type rule struct {
	scope Scope
	keys  string // keys are separated by spaces.
	// kind is the type of the value. None stands for a boolean.
	kind text.Kind
	// only lists the supported values. All values are supported if it is empty.
	only []string
}

var on, off = []string{"1"}, []string{"0"}

// rules lists every setting that affects a Blockhouse command. The other settings of lvm.conf
// concern activation, udev, daemons, logging, or volume types that only lvm2 creates.
var rules = []rule{
	{Changes | Reports, "devices/filter devices/global_filter devices/scan local/extra_system_ids", text.List, nil},
	{Changes | Reports, "devices/use_devicesfile devices/scan_lvs devices/md_component_detection " +
		"devices/multipath_component_detection global/use_lvmlockd", text.None, nil},
	{Changes | Reports, "devices/devicesfile devices/multipath_wwids_file global/etc global/system_id_file " +
		"local/system_id global/locking_dir", text.String, nil},
	{Changes | Reports, "global/system_id_source", text.String,
		[]string{"", "none", "uname", "lvmlocal", "machineid", "machine-id", "appmachineid", "file"}},
	{Changes | Reports, "devices/dir", text.String, []string{"/dev", "/dev/"}},
	{Changes | Reports, "log/report_command_log log/command_names", text.None, off},

	{Changes, "global/test global/metadata_read_only global/wait_for_locks log/silent backup/backup backup/archive " +
		"devices/issue_discards devices/allow_mixed_block_sizes devices/require_restorefile_with_uuid " +
		"devices/md_chunk_alignment devices/data_alignment_detection devices/data_alignment_offset_detection " +
		"allocation/wipe_signatures_when_zeroing_new_lvs metadata/pvmetadataignore", text.None, nil},
	{Changes, "devices/data_alignment devices/default_data_alignment devices/pv_min_size " +
		"allocation/physical_extent_size metadata/pvmetadatasize metadata/stripesize backup/retain_min " +
		"backup/retain_days", text.Int, nil},
	{Changes, "backup/backup_dir backup/archive_dir activation/readahead", text.String, nil},
	{Changes, "allocation/cling_tag_list", text.List, nil},
	{Changes, "metadata/pvmetadatacopies", text.Int, []string{"0", "1", "2"}},
	{Changes, "metadata/vgmetadatacopies", text.Int, off},
	{Changes, "global/locking_type", text.Int, []string{"0", "1", "2", "3"}}, // 4 and 5 forbid changes
	{Changes, "devices/fw_raid_component_detection", text.None, off},

	{Reports, "report/aligned report/buffered report/prefixes report/quoted report/columns_as_rows " +
		"report/binary_values_as_numeric report/compact_output report/mark_hidden_devices " +
		"report/two_word_unknown_device global/suffix", text.None, nil},
	{Reports, "report/separator report/list_item_separator report/time_format report/compact_output_cols " +
		"global/units log/prefix", text.String, nil},
	{Reports, "report/output_format", text.String, []string{"basic", "json", "json_std"}},
	{Reports, "report/headings", text.Int, []string{"0", "1", "2"}},
	{Reports, "global/si_unit_consistency", text.None, on},
	{Reports, "global/lvdisplay_shows_full_device_path", text.None, off},
}

// Check returns an error that names each setting in scope whose value has the wrong type or is not
// supported.
func Check(conf text.Section, scope Scope) error {
	var errs []error
	for _, r := range rules {
		for key := range strings.FieldsSeq(r.keys) {
			v, set := conf.Get(key)
			if !set || r.scope&scope == 0 {
				continue
			}
			value, want := convert(v, r.kind)
			switch {
			case want != "":
				errs = append(errs, fmt.Errorf("lvm.conf: %s must be %s", key, want))
			case r.only != nil && !slices.Contains(r.only, strings.ToLower(value)):
				errs = append(errs, fmt.Errorf("lvm.conf: %s = %.40q is not supported: use %s", key, value,
					strings.Trim(strings.Join(r.only, ", "), ", ")))
			}
		}
	}
	if len(errs) == 0 {
		return nil
	}
	return fmt.Errorf("%w\nnext: correct the setting, or override it for one command with --config", errors.Join(errs...))
}

// convert returns a value as text. If the value has the wrong type, want describes the right one.
func convert(v text.Value, kind text.Kind) (value, want string) {
	switch kind {
	case text.Int:
		if v.Kind != text.Int || v.Int < 0 {
			return "", "a non-negative integer"
		}
		return strconv.FormatInt(v.Int, 10), ""
	case text.String:
		if v.Kind != text.String {
			return "", "a string"
		}
		return v.Str, ""
	case text.List:
		if v.Kind != text.String && v.Kind != text.List ||
			slices.ContainsFunc(v.List, func(x text.Value) bool { return x.Kind != text.String }) {
			return "", "a list of strings"
		}
		return "", ""
	}
	switch b, ok := v.Bool(); {
	case !ok:
		return "", "0 or 1"
	case b:
		return "1", ""
	}
	return "0", ""
}
