package lvm

// faces lists the commands. It is filled in by init to avoid an initialization cycle, because the
// commands call code that refers to this list.
var faces []CompatCommand

// Options that several commands share.
const (
	newPV = "metadatacopies= pvmetadatacopies= metadatasize= bootloaderareasize= dataalignment= dataalignmentoffset= " +
		"labelsector= metadatatype|M= zero|Z= "
	volumeSettings = "addtag= alloc= contiguous|C= permission|p= readahead|r= setactivationskip|k= setautoactivation= "
	activation     = "activate|a= available= ignoreactivationskip|K monitor= ignoremonitoring "
	devicesOf      = activation + "activationmode= refresh poll= sysinit select|S= "
	resizeTo       = "size|L= extents|l= resizefs|r fs= nofsck|n "
	resizeOnto     = resizeTo + "stripes|i= stripesize|I= alloc= type="
)

func init() {
	faces = []CompatCommand{
		{"pvcreate", "pv", "create", "Initialize disks or files as physical volumes", "DEVICE…",
			newPV + "uuid|u= restorefile= norestorefile metadataignore= setphysicalvolumesize=", pvcreate},
		{"pvs", "pv", "list", "List physical volumes", "[DEVICE…]", reports, pvs},
		{"pvdisplay", "pv", "show", "Show details of physical volumes", "[DEVICE…]",
			reports + " short|s maps|m colon|c columns|C", pvdisplay},
		{"pvscan", "pv", "scan", "Scan all devices for physical volumes", "",
			"cache activate|a= short|s novolumegroup|n exported|e uuid|u", pvscan},
		{"pvresize", "pv", "resize", "Resize physical volumes to match their devices", "DEVICE…",
			"setphysicalvolumesize=", pvresize},
		{"pvremove", "pv", "remove", "Remove the LVM label from physical volumes", "DEVICE…", "", pvremove},

		{"pvchange", "pv", "change", "Change the settings of physical volumes", "DEVICE…",
			"allocatable|x= allocation= addtag= deltag= all|a uuid|u metadataignore= select|S=", pvchange},
		{"pvmove", "pv", "move", "Move the extents of inactive logical volumes to other physical volumes",
			"DEVICE[:FIRST-LAST] [DEVICE…]", "name|n= alloc= interval|i=", pvmove},

		{"vgcreate", "vg", "create", "Create a volume group", "VG DEVICE…",
			newPV + "physicalextentsize|s= maxlogicalvolumes|l= maxphysicalvolumes|p= " +
				"addtag= alloc= systemid= shared clustered|c= locktype= setautoactivation= vgmetadatacopies=", vgcreate},
		{"vgs", "vg", "list", "List volume groups", "[VG…]", reports, vgs},
		{"vgdisplay", "vg", "show", "Show details of volume groups", "[VG…]", reports + " short|s colon|c columns|C",
			vgdisplay},
		{"vgextend", "vg", "extend", "Add physical volumes to a volume group", "VG DEVICE…",
			newPV + "metadataignore= restoremissing", vgextend},
		{"vgreduce", "vg", "reduce", "Remove physical volumes from a volume group", "VG [DEVICE…]",
			"all|a removemissing mirrorsonly", vgreduce},
		{"vgremove", "vg", "remove", "Remove volume groups", "VG|@TAG…", "select|S=", vgremove},
		{"vgrename", "vg", "rename", "Rename a volume group", "VG NEW", "", vgrename},
		{"vgexport", "vg", "export", "Export volume groups so that they can be moved to another host", "VG|@TAG…",
			"all|a select|S=", exported(true)},
		{"vgimport", "vg", "import", "Import volume groups that another host has exported", "VG|@TAG…", "all|a select|S=",
			exported(false)},
		{"vgimportclone", "vg", "import-clone", "Import a clone of a volume group, such as a snapshot, as a separate group",
			"DEVICE…", "basevgname|n= import|i importdevices", vgimportclone},
		{"fullreport", "vg", "report", "List volume groups with their physical volumes, logical volumes and segments",
			"[VG…]", reports, fullreport},
		{"vgscan", "vg", "scan", "Scan all devices for volume groups", "", "cache mknodes notifydbus", vgscan},
		{"vgck", "vg", "check", "Check the metadata of volume groups and repair outdated metadata copies", "[VG…]",
			"updatemetadata", vgck},
		{"vgcfgbackup", "vg", "backup", "Back up the metadata of volume groups", "[VG…]", "file|f=", vgcfgbackup},
		{"vgcfgrestore", "vg", "restore", "Restore the metadata of a volume group from a backup", "VG",
			"file|f= list|l metadatatype|M=", vgcfgrestore},
		{"vgchange", "vg", "change", "Change the settings of volume groups", "[VG|@TAG…]",
			devicesOf + "addtag= deltag= alloc= resizeable|x= resizable= maxlogicalvolumes|l= logicalvolume= " +
				"maxphysicalvolumes|p= systemid= uuid|u setautoactivation=", vgchange},

		{"lvcreate", "lv", "create", "Create a logical volume", "VG [DEVICE[:FIRST-LAST]…]",
			volumeSettings + activation + "size|L= extents|l= name|n= stripes|i= stripesize|I= zero|Z= wipesignatures|W= " +
				"type= mirrors|m= persistent|M=", lvcreate},
		{"lvs", "lv", "list", "List logical volumes", "[VG|VG/LV…]", reports, lvs},
		{"lvdisplay", "lv", "show", "Show details of logical volumes", "[VG|VG/LV…]", reports + " maps|m colon|c columns|C",
			lvdisplay},
		{"lvextend", "lv", "extend", "Increase the size of a logical volume", "VG/LV [DEVICE…]",
			resizeOnto, resize(1)},
		{"lvreduce", "lv", "reduce", "Reduce the size of a logical volume", "VG/LV", resizeTo,
			resize(-1)},
		{"lvresize", "lv", "resize", "Change the size of a logical volume", "VG/LV [DEVICE…]",
			resizeOnto, resize(0)},
		{"lvremove", "lv", "remove", "Remove logical volumes", "VG|VG/LV|@TAG…", "select|S= nohistory", lvremove},
		{"lvrename", "lv", "rename", "Rename a logical volume", "VG OLD NEW", "", lvrename},
		{"lvchange", "lv", "change", "Change the settings of logical volumes", "VG|VG/LV|@TAG…",
			volumeSettings + devicesOf + "deltag=", lvchange},
		{"lvscan", "lv", "scan", "Scan all devices for logical volumes", "", "all|a", lvscan},

		{Name: "lvm", Short: "Run an LVM command, such as lvm vgs", args: "COMMAND [ARGUMENT…]"},
	}
}

// changes reports whether the command can change a disk.
func (f *CompatCommand) changes() bool { return !among("list show scan report backup check", f.Verb) }

// CompatCommands returns all commands.
func CompatCommands() []CompatCommand { return append([]CompatCommand(nil), faces...) }

// Flag is an option of a command.
type Flag struct {
	Name  string
	Value bool // whether the option takes a value
	Help  string
}

// Flags returns the command's long options.
func (f CompatCommand) Flags() (out []Flag) {
	for _, o := range table(f.options + " " + common) {
		out = append(out, Flag{Name: o.name, Value: o.value, Help: describe(f.Name, o.name)})
	}
	return out
}
