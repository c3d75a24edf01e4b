package verbs

import (
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/cli/lvm"
)

func init() {
	for _, n := range []struct{ noun, short, long string }{
		{"pv", "physical volumes of LVM2: disks and files that volume groups are made of", "pvcreate is \"pv create\", pvs is \"pv list\""},
		{"vg", "volume groups of LVM2, without lvm2 and device-mapper", "vgcreate is \"vg create\", vgs is \"vg list\""},
		{"lv", "logical volumes of LVM2", "lvcreate is \"lv create\", lvs is \"lv list\""},
	} {
		noun(func(a *app) *cobra.Command {
			var commands []*cobra.Command
			for _, f := range lvm.Faces() {
				if f.Noun == n.noun {
					commands = append(commands, a.lvmCmd(f))
				}
			}
			c := a.group(&cobra.Command{Use: n.noun, Short: n.short}, commands...)
			c.Long = "Commands of LVM2 with its options: " + n.long + `. They work on the disks that
--devices names, or on all that lvm.conf allows, and write only those of the group.`
			return c
		})
	}
}

// lvmCmd returns a command that has LVM2's own options, exit codes and messages. In addition, "-o
// json" works as it does elsewhere in clusteradm.
func (a *app) lvmCmd(f lvm.Face) *cobra.Command {
	c := &cobra.Command{
		Use: f.Verb, Short: f.Short + " (" + f.Name + ")", DisableFlagParsing: true,
		PersistentPreRunE: func(*cobra.Command, []string) error { return nil },
		RunE: func(c *cobra.Command, args []string) error {
			args, env := a.ownSocket(args)
			x := lvm.App{In: a.In, Out: a.Out, Err: a.Err, Env: env, Now: a.Now}
			if st := x.Run(c.Context(), f.Name, jsonAsEverywhere(args)); st != 0 {
				return exitStatus(st)
			}
			return nil
		},
	}
	for _, o := range f.Flags() { // declared for completion only; the command parses them itself
		if o.Value {
			c.Flags().String(o.Name, "", "as in "+f.Name)
		} else {
			c.Flags().Bool(o.Name, false, "as in "+f.Name)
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

func jsonAsEverywhere(args []string) []string {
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
