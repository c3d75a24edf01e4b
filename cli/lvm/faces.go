package lvm

// faces lists the commands. It is filled in by init to avoid an initialization cycle, because the
// commands call code that refers to this list.
var faces []Face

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
	faces = []Face{
		{"pvcreate", "pv", "create", "make a disk or a file a physical volume", "DEVICE…",
			newPV + "uuid|u= restorefile= norestorefile metadataignore= setphysicalvolumesize=", pvcreate},
		{"pvs", "pv", "list", "list physical volumes", "[DEVICE…]", reports, pvs},
		{"pvdisplay", "pv", "show", "show physical volumes", "[DEVICE…]",
			reports + " short|s maps|m colon|c columns|C", pvdisplay},
		{"pvscan", "pv", "scan", "find physical volumes", "",
			"cache activate|a= short|s novolumegroup|n exported|e uuid|u", pvscan},
		{"pvresize", "pv", "resize", "take the new size of a device", "DEVICE…", "setphysicalvolumesize=", pvresize},
		{"pvremove", "pv", "remove", "make a physical volume an empty device", "DEVICE…", "", pvremove},

		{"pvchange", "pv", "change", "change settings of physical volumes", "DEVICE…",
			"allocatable|x= allocation= addtag= deltag= all|a uuid|u metadataignore= select|S=", pvchange},
		{"pvmove", "pv", "move", "move data of inactive volumes to other physical volumes",
			"DEVICE[:FIRST-LAST] [DEVICE…]", "name|n= alloc= interval|i=", pvmove},

		{"vgcreate", "vg", "create", "make a volume group", "VG DEVICE…",
			newPV + "physicalextentsize|s= maxlogicalvolumes|l= maxphysicalvolumes|p= " +
				"addtag= alloc= systemid= shared clustered|c= locktype= setautoactivation= vgmetadatacopies=", vgcreate},
		{"vgs", "vg", "list", "list volume groups", "[VG…]", reports, vgs},
		{"vgdisplay", "vg", "show", "show volume groups", "[VG…]", reports + " short|s colon|c columns|C", vgdisplay},
		{"vgextend", "vg", "extend", "add physical volumes", "VG DEVICE…", newPV + "metadataignore= restoremissing", vgextend},
		{"vgreduce", "vg", "reduce", "remove physical volumes", "VG [DEVICE…]", "all|a removemissing mirrorsonly",
			vgreduce},
		{"vgremove", "vg", "remove", "remove a volume group", "VG|@TAG…", "select|S=", vgremove},
		{"vgrename", "vg", "rename", "rename a volume group", "VG NEW", "", vgrename},
		{"vgexport", "vg", "export", "prepare volume groups for another machine", "VG|@TAG…", "all|a select|S=", exported(true)},
		{"vgimport", "vg", "import", "take volume groups that another machine has exported", "VG|@TAG…", "all|a select|S=",
			exported(false)},
		{"vgimportclone", "vg", "import-clone", "make a copy of a volume group, such as a snapshot, one of its own",
			"DEVICE…", "basevgname|n= import|i importdevices", vgimportclone},
		{"fullreport", "vg", "report", "list volume groups with all that they have", "[VG…]", reports, fullreport},
		{"vgscan", "vg", "scan", "find volume groups", "", "cache mknodes notifydbus", vgscan},
		{"vgck", "vg", "check", "check the metadata of volume groups, and repair copies", "[VG…]", "updatemetadata",
			vgck},
		{"vgcfgbackup", "vg", "backup", "save the metadata of volume groups", "[VG…]", "file|f=", vgcfgbackup},
		{"vgcfgrestore", "vg", "restore", "restore the metadata of a volume group", "VG", "file|f= list|l metadatatype|M=",
			vgcfgrestore},
		{"vgchange", "vg", "change", "change settings of a volume group", "[VG|@TAG…]",
			devicesOf + "addtag= deltag= alloc= resizeable|x= resizable= maxlogicalvolumes|l= logicalvolume= " +
				"maxphysicalvolumes|p= systemid= uuid|u setautoactivation=", vgchange},

		{"lvcreate", "lv", "create", "make a logical volume", "VG [DEVICE[:FIRST-LAST]…]",
			volumeSettings + activation + "size|L= extents|l= name|n= stripes|i= stripesize|I= zero|Z= wipesignatures|W= " +
				"type= mirrors|m= persistent|M=", lvcreate},
		{"lvs", "lv", "list", "list logical volumes", "[VG|VG/LV…]", reports, lvs},
		{"lvdisplay", "lv", "show", "show logical volumes", "[VG|VG/LV…]", reports + " maps|m colon|c columns|C",
			lvdisplay},
		{"lvextend", "lv", "extend", "make a logical volume larger", "VG/LV [DEVICE…]",
			resizeOnto, resize(1)},
		{"lvreduce", "lv", "reduce", "make a logical volume smaller", "VG/LV", resizeTo,
			resize(-1)},
		{"lvresize", "lv", "resize", "change the size of a logical volume", "VG/LV [DEVICE…]",
			resizeOnto, resize(0)},
		{"lvremove", "lv", "remove", "remove logical volumes", "VG|VG/LV|@TAG…", "select|S= nohistory", lvremove},
		{"lvrename", "lv", "rename", "rename a logical volume", "VG OLD NEW", "", lvrename},
		{"lvchange", "lv", "change", "change settings of a logical volume", "VG|VG/LV|@TAG…",
			volumeSettings + devicesOf + "deltag=", lvchange},
		{"lvscan", "lv", "scan", "find logical volumes", "", "all|a", lvscan},

		{Name: "lvm", Short: "run one of the other commands", args: "COMMAND [ARGUMENT…]"},
	}
}

// changes reports whether the command can change a disk.
func (f *Face) changes() bool { return !among("list show scan report backup check", f.Verb) }

// Faces returns all commands.
func Faces() []Face { return append([]Face(nil), faces...) }

// Flag is an option of a command.
type Flag struct {
	Name  string
	Value bool // whether the option takes a value
}

// Flags returns the command's long options.
func (f Face) Flags() (out []Flag) {
	for _, o := range table(f.options + " " + common) {
		out = append(out, Flag{o.name, o.value})
	}
	return out
}
