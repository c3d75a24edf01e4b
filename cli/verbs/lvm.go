package verbs

import (
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/cli/lvm"
)

func init() {
	for _, n := range []struct{ noun, short, long string }{
		{"pv", "Manage LVM2 physical volumes on disks and files", "\"pv create\" is pvcreate, and \"pv list\" is pvs"},
		{"vg", "Manage LVM2 volume groups without lvm2 or device-mapper", "\"vg create\" is vgcreate, and \"vg list\" is vgs"},
		{"lv", "Manage LVM2 logical volumes", "\"lv create\" is lvcreate, and \"lv list\" is lvs"},
	} {
		noun(func(a *app) *cobra.Command {
			var commands []*cobra.Command
			for _, f := range lvm.CompatCommands() {
				if f.Noun == n.noun {
					commands = append(commands, a.lvmCmd(f))
				}
			}
			c := a.group(&cobra.Command{Use: n.noun, Short: n.short}, commands...)
			c.Long = n.short + ".\n\nThese commands take the options of the corresponding LVM2 commands. For example,\n" +
				n.long + `.

They scan the disks that --devices names, or all disks that lvm.conf allows.
They write only to the disks of the volume group.`
			return c
		})
	}
}

// lvmCmd returns a command that has LVM2's own options, exit codes and messages. In addition, "-o
// json" works as it does elsewhere in clusteradm.
func (a *app) lvmCmd(f lvm.CompatCommand) *cobra.Command {
	c := &cobra.Command{
		Use: f.Verb, Short: Capitalize(f.Short) + " (" + f.Name + ")", DisableFlagParsing: true,
		PersistentPreRunE: func(*cobra.Command, []string) error { return nil },
		RunE: func(c *cobra.Command, args []string) error {
			args, env := a.ownSocket(args)
			x := lvm.App{In: a.In, Out: a.Out, Err: a.Err, Env: env, Now: a.Now}
			if st := x.Run(c.Context(), f.Name, translateJSONFlag(args)); st != 0 {
				return exitStatus(st)
			}
			return nil
		},
	}
	for _, o := range f.Flags() { // declared for completion only; the command parses them itself
		if o.Value {
			c.Flags().String(o.Name, "", o.Help)
		} else {
			c.Flags().Bool(o.Name, false, o.Help)
		}
	}
	return c
}

// ownSocket removes clusteradm's --socket option from the arguments of a command that takes LVM2's
// options. It returns an environment in which EnvSocket has the option's value.
func (a *app) ownSocket(args []string) (rest []string, env func(string) string) {
	for i, s := range args {
		path, given := strings.CutPrefix(s, "--socket=")
		end := i + 1
		if s == "--socket" && end < len(args) {
			path, given, end = args[end], true, end+1
		}
		if given {
			return slices.Delete(slices.Clone(args), i, end), func(name string) string {
				if name == EnvSocket {
					return path
				}
				return a.Env(name)
			}
		}
	}
	return args, a.Env
}

func translateJSONFlag(args []string) []string {
	args = slices.Clone(args)
	for i, s := range args {
		switch {
		case s == "-o" && i+1 < len(args) && args[i+1] == "json":
			args[i], args[i+1] = "--reportformat", "json"
		case strings.TrimPrefix(strings.TrimPrefix(s, "-o"), "=") == "json" && strings.HasPrefix(s, "-o"):
			args[i] = "--reportformat=json"
		}
	}
	return args
}
