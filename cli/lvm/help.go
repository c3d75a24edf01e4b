package lvm

import (
	"fmt"
	"strings"

	"github.com/blockhouse-san/blockhouse/clvm/groups"
)

// help prints the usage and the options of the command.
func (r *run) help() {
	fmt.Fprintf(r.Out, "  %s - %s\n\n  %s %s\n\n", r.face.Name, r.face.Short, r.face.Name, r.face.args)
	for _, part := range []struct{ head, rows string }{{"Options", r.face.options},
		{"Options common to all commands", common}} {
		if strings.TrimSpace(part.rows) == "" {
			continue
		}
		fmt.Fprintf(r.Out, "  %s:\n", part.head)
		for _, o := range table(part.rows) {
			s := "     "
			if o.short != 0 {
				s = "  -" + string(o.short) + ","
			}
			usage := o.name
			if o.value {
				usage += " VALUE"
			}
			fmt.Fprintf(r.Out, "  %s --%-28s %s\n", s, usage, describe(r.face.Name, o.name))
		}
	}
	fmt.Fprintf(r.Out,
		"\n  Use --devices A,B or $%s to select the disks and files to scan.\n"+
			"  By default, all disks that lvm.conf allows are scanned.\n",
		groups.EnvDevices)
}

// describe returns the help text of a command's option, or "" if it has none.
func describe(command, option string) string {
	if name := synonyms[option]; name != "" {
		return "same as --" + name
	}
	for _, key := range []string{command + " " + option, option} {
		if text := optionHelp[key]; text != "" {
			return text
		}
	}
	if among(withoutEffect, option) {
		return "accepted for compatibility with lvm2; has no effect"
	}
	return ""
}

// withoutEffect lists the options that change nothing, unless optionHelp describes them for a
// command. Most of them concern device-mapper, udev or lvm2's caches.
const withoutEffect = "activationmode all cache debug driverloaded history ignoreactivationskip " +
	"ignorelockingfailure ignoremonitoring ignoreskippedcluster interval journal lockopt " +
	"mknodes monitor nofsck nohints nohistory nolocking notifydbus noudevsync partial poll " +
	"shared sysinit trustcache unbuffered"

// optionHelp holds the help texts, by option name. A key "COMMAND OPTION" overrides the text for one
// command.
var optionHelp = map[string]string{
	"activate":              "deactivate with n; activation (y) is refused, because it needs lvm2",
	"addtag":                "add this tag (repeatable)",
	"aligned":               "align the columns even if --separator is given",
	"alloc":                 "allocation policy for new extents",
	"allocatable":           "allow (y) or prevent (n) new allocations on the physical volume",
	"autobackup":            "back up the metadata if the command changes it (y or n)",
	"basevgname":            "base name of the imported volume group",
	"binary":                "print 0 and 1 instead of words in yes/no fields",
	"bootloaderareasize":    "reserve this much space for a boot loader",
	"clustered":             "with y, create a shared volume group, like --shared",
	"colon":                 "print one line of colon-separated fields for each object",
	"columns":               "print a table, like the corresponding list command",
	"commandprofile":        "apply the settings of this profile in addition to lvm.conf",
	"config":                "override settings in lvm.conf",
	"configreport":          "select the subreport to which the following report options apply",
	"contiguous":            "use the contiguous allocation policy (y or n)",
	"dataalignment":         "align the start of the data to a multiple of this size",
	"dataalignmentoffset":   "shift the start of the data by this size",
	"deltag":                "remove this tag (repeatable)",
	"devices":               "scan only these comma-separated disks or files",
	"devicesfile":           "use this devices file instead of the default one",
	"exported":              "list only the physical volumes of exported volume groups",
	"extents":               "size as a number of extents or a percentage, such as 100%FREE",
	"file":                  "path of the metadata backup",
	"force":                 "skip the confirmation; some safety checks need the option twice",
	"foreign":               "also list the volume groups that other hosts own",
	"fs":                    "checksize refuses to truncate a filesystem, and ignore allows it",
	"help":                  "show this help",
	"import":                "also import the volume group if it is exported",
	"importdevices":         "add the devices to the devices file",
	"labelsector":           "sector that holds the LVM label (0 to 3)",
	"list":                  "list the backups and archives of the volume group",
	"locktype":              "dlm creates a shared volume group, and none a local one",
	"logonly":               "not supported",
	"maps":                  "show how extents map to devices",
	"maxlogicalvolumes":     "maximum number of logical volumes (0 means no limit)",
	"maxphysicalvolumes":    "maximum number of physical volumes (0 means no limit)",
	"metadataignore":        "ignore (y) or use (n) the metadata areas of the physical volume",
	"metadatasize":          "size of each metadata area",
	"metadatatype":          "metadata format; only lvm2 is supported",
	"mirrors":               "number of mirrors; only 0 is supported",
	"mirrorsonly":           "with --removemissing, never remove logical volumes",
	"name":                  "name of the new logical volume",
	"nameprefixes":          "print each field as LVM2_NAME=value",
	"noheadings":            "omit the line of column headings",
	"norestorefile":         "use --uuid without a metadata backup",
	"nosuffix":              "omit the unit from sizes",
	"novolumegroup":         "list only the physical volumes that are in no volume group",
	"options":               "comma-separated fields to show; a leading + adds them to the defaults",
	"permission":            "make the logical volume read-only (r) or writable (rw)",
	"persistent":            "persistent device numbers; only n is supported",
	"physicalextentsize":    "size of an extent",
	"profile":               "like --commandprofile; metadata profiles are not supported",
	"pvmetadatacopies":      "number of metadata areas on each physical volume (0, 1 or 2)",
	"quiet":                 "print fewer messages (repeatable)",
	"readahead":             "read-ahead of the logical volume in sectors, or auto or none",
	"readonly":              "refuse any change to the metadata",
	"removemissing":         "remove the missing physical volumes from the volume group",
	"reportformat":          "output format: basic, json or json_std",
	"resizeable":            "allow (y) or prevent (n) adding and removing physical volumes",
	"resizefs":              "not supported; resize the filesystem with its own tool",
	"restorefile":           "take the layout of the physical volume from this metadata backup",
	"restoremissing":        "return a physical volume that was missing to its volume group",
	"rows":                  "print one field in each row instead of in each column",
	"segments":              "print one line for each segment",
	"select":                "process only the objects that match this expression",
	"separator":             "separate the columns with this string",
	"setactivationskip":     "set (y) or clear (n) the flag that makes lvm2 skip activation",
	"setautoactivation":     "allow (y) or prevent (n) automatic activation by lvm2",
	"setphysicalvolumesize": "use this size instead of the size of the device",
	"short":                 "print a short form",
	"size":                  "size of the logical volume, such as 10g",
	"sort":                  "comma-separated fields to sort by; a leading - reverses the order",
	"stripes":               "number of stripes",
	"stripesize":            "size of each stripe unit",
	"systemid":              "system ID of the host that owns the volume group",
	"test":                  "check the command, but write nothing",
	"type":                  "segment type: linear or striped",
	"units":                 "unit for sizes, such as b, m, g or h",
	"unquoted":              "omit the quotes around values with --nameprefixes",
	"updatemetadata":        "rewrite outdated or damaged metadata copies",
	"uuid":                  "give the object a new random UUID",
	"verbose":               "print more details where the command has any",
	"version":               "print the version",
	"vgmetadatacopies":      "number of metadata copies in the volume group; only unmanaged is supported",
	"wipesignatures":        "erase the signatures of old filesystems on the new volume (y or n)",
	"yes":                   "answer all prompts with yes",
	"zero":                  "zero the start of the device or volume (y or n)",

	"lvchange refresh": "succeed if the volumes are inactive; reloading an active volume needs lvm2",
	"lvdisplay all":    "also show internal logical volumes",
	"lvextend size":    "new size, or the amount to add with a leading +",
	"lvreduce size":    "new size, or the amount to remove with a leading -",
	"lvresize size":    "new size, or the change with a leading + or -",
	"lvs all":          "also list internal logical volumes",
	"lvscan all":       "also list internal logical volumes",
	"pvchange all":     "change all physical volumes",
	"pvcreate uuid":    "UUID of the physical volume, to restore a lost one",
	"pvdisplay all":    "with --columns, also list the devices that are not physical volumes",
	"pvmove name":      "move only the extents of this logical volume",
	"pvs all":          "also list the devices that are not physical volumes",
	"pvscan uuid":      "also print the UUIDs",
	"vgchange refresh": "succeed if the volumes are inactive; reloading an active volume needs lvm2",
	"vgcreate shared":  "create a volume group that several hosts share through cluster locks",
	"vgexport all":     "export all volume groups",
	"vgimport all":     "import all volume groups",
	"vgreduce all":     "remove all unused physical volumes",
}
