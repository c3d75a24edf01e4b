package verbs

import (
	"cmp"
	"slices"
	"strings"

	"github.com/spf13/cobra"
)

func init() { cobra.EnableCommandSorting = false } // arrangeHelp orders the commands

// helpGroup is a heading in the help, with the names of its commands in their order.
type helpGroup struct{ title, commands string }

// helpGroups divides the commands that have too many subcommands for one list. Daily tasks come first.
var helpGroups = map[string][]helpGroup{
	"": {
		{"Daily work", "status volume lun snapshot backup node capacity task events"},
		{"Connect hosts", "disk host target acl account session portal multipath reservation isns"},
		{"Filesystems, shares and services", "fs share service lock lvm pv vg lv"},
		{"Schedules and monitoring", "schedule notify problem history audit erasure support-bundle"},
		{"Users and credentials", "user web tenant credential"},
		{"Set up, maintain and recover a cluster", "demo init token join leave cluster upgrade site"},
		{"Quorum and fencing", "quorum fence fence_manual sbd qdisk"},
		{"Migration and other tools", "compat config completion version help"},
	},
	"volume": {
		{"Daily work", "list show status create resize clone rename delete undelete"},
		{"Settings", "set label limit cache reserve min-in-sync"},
		{"Replicas and checks", "replica handover wait scrub verify drill"},
		{"Images", "import export"},
		{"Recovery", "recover adopt discard key accept force-promote"},
	},
	"fs": {
		{"Managed filesystems", "list show create grow host adopt remove"},
		{"Any GFS2 filesystem", "status df journals mount umount resume"},
		{"Analysis and repair of the structures on a disk", "dump savemeta restoremeta edit"},
	},
}

// arrangeHelp puts the subcommands of c into their groups, or else into alphabetical order.
func arrangeHelp(c *cobra.Command, path string) {
	position := map[string]int{}
	for _, g := range helpGroups[path] {
		c.AddGroup(&cobra.Group{ID: g.title, Title: g.title + ":"})
		for name := range strings.FieldsSeq(g.commands) {
			position[name] = len(position)
			if i := slices.IndexFunc(c.Commands(), func(sub *cobra.Command) bool { return sub.Name() == name }); i >= 0 {
				c.Commands()[i].GroupID = g.title
			} else if name == "help" { // cobra adds this command later
				c.SetHelpCommandGroupID(g.title)
			}
		}
	}
	slices.SortFunc(c.Commands(), func(x, y *cobra.Command) int {
		return cmp.Or(position[x.Name()]-position[y.Name()], strings.Compare(x.Name(), y.Name()))
	})
}
