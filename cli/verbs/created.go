package verbs

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/size"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// printCreated prints the result of a command that creates an object. The default format has the
// few lines that brief returns, of which the last is the next step. They must also be true for a
// repeated command. The other formats are those of printOne.
func printCreated[T any](a *app, it T, v view[T], brief func(T) []string) error {
	if a.format != "table" {
		return printOne(a, it, v)
	}
	writeLines(a.Out, brief(it)...)
	return nil
}

func writeLines(w io.Writer, lines ...string) {
	for _, line := range lines {
		fmt.Fprintln(w, clean(line))
	}
}

func briefVolume(v api.Volume) []string {
	text := fmt.Sprintf("volume %s has %s", v.Name, size.Format(v.Size))
	if n := len(v.Replicas); n > 0 {
		text += fmt.Sprintf(", with %d %s on %s", n, plural(n, "replica"), strings.Join(v.Replicas, ", "))
	}
	lines := []string{text}
	if v.Cause != "" {
		lines = append(lines, "note: "+v.Cause)
	}
	if v.Command != "" || len(v.LUNs)+len(v.UsedBy)+len(v.Shares) > 0 {
		return append(lines, "next: "+cmp.Or(v.Command, advice.Run("volume show %s", v.Name)))
	}
	return append(lines, "next: "+advice.Run("lun create %s --target TARGET", v.Name)+", to export it to hosts",
		"  or: "+advice.Run("service add NAME --volume %s --mkfs ext4 --fs DIR", v.Name)+", with the flags of a service")
}

func briefTarget(t api.Target) []string {
	text := "target " + t.IQN + " has no floating address, so its hosts need multipath"
	if len(t.Addresses) > 0 {
		text = "target " + t.IQN + " has the floating address " + strings.Join(t.Addresses, ", ")
	}
	return []string{text, "next: " + nextForTarget(t)}
}

// nextForTarget returns the first step that a target still needs before a host has a disk.
func nextForTarget(t api.Target) string {
	switch {
	case !t.ACL.Open && t.ACL.Closed && len(t.ACL.Initiators) > 0:
		return advice.Run("acl add %s ADDRESS", t.IQN) + ", with the address or the network of a host"
	case admitsNone(t.ACL):
		return advice.Run("acl add %s INITIATOR", t.IQN) + ", with the initiator name of a host"
	case len(t.LUNs) == 0:
		return advice.Run("lun create NAME --target %s --size SIZE", t.IQN)
	}
	return "log in from the host, and check the login with " + advice.Run("session list")
}

func briefFilesystem(f api.ManagedFilesystem) []string {
	var mounted, notes []string
	if f.Why != "" {
		notes = append(notes, "waiting: "+f.Why)
	}
	for _, h := range f.Hosts {
		if h.State == api.MountMounted {
			mounted = append(mounted, h.Node)
		}
		if h.State != api.MountMounted || h.Why != "" || h.Error != nil {
			notes = append(notes, describeFSHost(h))
		}
	}
	text := fmt.Sprintf("filesystem %s has %s, and is mounted at %s on %s", f.Name, size.Format(cmp.Or(f.Size, f.VolumeSize)),
		f.Mount, cmp.Or(strings.Join(mounted, ", "), "no host"))
	next := "next: store files in " + f.Mount + "; to check the mounts, run " + advice.Run("fs show %s", f.Name)
	if len(notes) > 0 {
		next = "next: " + advice.Run("fs show %s", f.Name)
	}
	return slices.Concat([]string{text}, notes, []string{next})
}

func briefService(s api.Service) []string {
	text, next := "service "+s.Name+" is "+s.State, cmp.Or(s.Next, advice.Run("service show %s", s.Name))
	if s.Node != "" {
		text += " on " + s.Node
	}
	var addresses []string
	for _, r := range s.Resources {
		switch {
		case r.Type == "ip":
			address, _, _ := strings.Cut(r.Params["address"], "/")
			addresses = append(addresses, address)
		case (r.Type == "mariadb" || r.Type == "mysql") && isRunning(s):
			socket := cmp.Or(r.Params["socket"], "/run/mysqld/"+s.Name+".sock")
			client := either(r.Type == "mysql", advice.Shell("mysql -S %s", socket), advice.Shell("mariadb -S %s", socket))
			next = "on " + s.Node + ", run " + client + " as root, and create an account for your application"
		}
	}
	if len(addresses) > 0 {
		text += ", with the address " + strings.Join(addresses, ", ")
	}
	lines := []string{text}
	for _, warning := range s.Warnings {
		lines = append(lines, "warning: "+warning)
	}
	return append(lines, "next: "+next)
}
