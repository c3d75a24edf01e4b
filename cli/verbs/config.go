package verbs

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/config/clusterconf"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/service/rgmanager"
)

// readConf reads a cluster.conf file. The name "-" means standard input.
func (a *app) readConf(cmd, file string) ([]byte, error) {
	b, err := a.readInput(file, clusterconf.MaxFile)
	if pe := (*fs.PathError)(nil); errors.As(err, &pe) && pe.Op == "open" && !errors.Is(err, fs.ErrPermission) {
		return nil, api.Errorf(api.CodeNotFound, "", "%s: %v", cmd, err)
	}
	if err != nil {
		return nil, fileError(cmd, err)
	}
	text, err := clusterconf.Decode(file, b) // the text may be sent to the daemon in JSON, which requires UTF-8
	if err != nil {
		return nil, usagef("", "%v", err)
	}
	return []byte(text), nil
}

// confNotes prints notes in the format of compiler messages, so that editors can jump to the line.
func (a *app) confNotes(file string, notes []api.ClusterConfNote) {
	c := a.colors(a.Out)
	tones := map[string]tone{string(clusterconf.Refused): bad, string(clusterconf.Changed): warn}
	for _, n := range notes {
		fmt.Fprintf(a.Out, "%s:%d: %s: %s: %s\n", clean(file), n.Line, c.paint(tones[n.Weight], n.Weight),
			clean(n.What), clean(n.Text))
	}
}

func (a *app) printImport(d api.ClusterConfImported) error {
	if a.format == "json" || a.format == "yaml" {
		return a.writeDoc(a.Out, d)
	}
	a.confNotes(d.File, d.Notes)
	if d.Refused {
		return nil // nothing is imported, and the comparison is incomplete
	}
	sign := map[string]string{api.ActionAdd: "+", api.ActionChange: "~", api.ActionNone: "="}
	for i, ch := range d.Changes {
		if i == 0 {
			fmt.Fprintln(a.Out)
		}
		fmt.Fprintf(a.Out, "%s %s %s: %s\n", sign[ch.Action], strings.ReplaceAll(ch.Kind, "-", " "), clean(ch.Name),
			clean(ch.Becomes))
		if ch.Action == api.ActionChange {
			fmt.Fprintf(a.Out, "  was: %s\n", clean(ch.Was))
		}
	}
	changes := 0
	for _, ch := range d.Changes {
		if ch.Action != api.ActionNone {
			changes++
		}
	}
	if d.Done {
		fmt.Fprintf(a.Err, "%s is imported: %d %s\n", clean(d.File), changes, plural(changes, "change"))
	} else {
		fmt.Fprintf(a.Err, "%d %s; nothing was changed\n", changes, plural(changes, "change"))
	}
	if len(d.Missing) > 0 {
		fmt.Fprintf(a.Err, "these nodes are not members yet: %s. Join them, then repeat the import to add their "+
			"fence methods:\n  %s\n  clusteradm join HOST:PORT     on each of these nodes\n",
			clean(strings.Join(d.Missing, ", ")), advice.Run("token create --uses %d", len(d.Missing)))
	}
	return nil
}

func (a *app) configCmd() *cobra.Command {
	var lenient, dry, secrets bool
	refused := func(file string) error {
		return api.Errorf(api.CodeRefused, "", "%s cannot be imported: see the lines marked \"refused\"", file)
	}
	imp := a.verb("import FILE", "Import a cman cluster.conf", func(ctx context.Context, args []string) error {
		b, err := a.readConf("config import", args[0])
		if err != nil {
			return err
		}
		d, err := call(ctx, a, api.RouteImportClusterConf,
			api.ClusterConfImport{File: args[0], Text: string(b), Lenient: lenient, DryRun: dry})
		if err != nil {
			return err
		}
		if err := a.printImport(d); err != nil {
			return err
		}
		if d.Refused {
			return refused(args[0])
		}
		return nil
	})
	imp.Long = `Import the fence devices, fence methods and rgmanager services from a cman
cluster.conf. Imported services are not started. The command prints a note for
every option that Blockhouse ignores or interprets differently.

If any part of the file is refused, nothing is changed. Objects that exist in
the cluster but not in the file are kept. You can repeat the import after more
nodes have joined, or with a newer file.`
	imp.Flags().BoolVar(&dry, "dry-run", false, "show the changes without applying them")
	check := a.verb("check FILE", "Validate a cluster.conf without connecting to a cluster",
		func(_ context.Context, args []string) error {
			return a.checkConf(args[0], lenient, refused)
		})
	for _, c := range []*cobra.Command{imp, check} {
		c.Flags().BoolVar(&lenient, "lenient", false, "ignore unknown elements and attributes")
		c.ValidArgsFunction = nil
	}
	export := a.verb("export", "Print the cluster configuration as a cluster.conf",
		func(ctx context.Context, _ []string) error {
			d, err := call(ctx, a, api.RouteExportClusterConf, api.ClusterConfQuery{Secrets: secrets})
			if err != nil {
				return err
			}
			if a.format == "json" || a.format == "yaml" {
				return a.writeDoc(a.Out, d)
			}
			if d.Stale {
				fmt.Fprintf(a.Err, "note: there is no quorum; this is the last state that this node knows (Raft index "+
					"%d), and it may be out of date\n", d.Index)
			}
			for _, s := range d.LeftOut {
				if !strings.HasPrefix(s, "service ") {
					s = "fence device " + s
				}
				fmt.Fprintf(a.Err, "note: omitted the secrets of %s\n", clean(s))
			}
			_, err = io.WriteString(a.Out, d.Text)
			return err
		})
	export.Long = `Print the nodes, their votes, the fence devices, the fence methods and the
services as a cluster.conf, for tools that read this format. Importing the
output into the same cluster changes nothing.

The passwords of fence devices are omitted, and the secret parameters of
services are written as ***. Importing such a file keeps the secrets that the
cluster has. With --secrets, the output contains all secrets in plain text, so
keep it private.`
	export.Flags().BoolVar(&secrets, "secrets", false, "include the secrets of fence devices and services in plain text")
	return a.group(&cobra.Command{Use: "config", Short: "Import, export and validate cman cluster.conf files"}, imp,
		export, check)
}

func (a *app) checkConf(file string, lenient bool, refused func(string) error) error {
	b, err := a.readConf("config check", file)
	if err != nil {
		return err
	}
	c, warnings, err := clusterconf.Parse(file, b, clusterconf.Options{Lenient: lenient})
	if err == nil {
		err = c.Validate()
	}
	if err != nil {
		return usagef("", "%v", err)
	}
	d := api.ClusterConfImported{APIVersion: api.Version, File: file, Cluster: c.Name, Version: c.Version,
		Notes: []api.ClusterConfNote{}, Changes: []api.ClusterConfChange{}, Missing: []string{}}
	for _, w := range warnings {
		d.Notes = append(d.Notes,
			api.ClusterConfNote{Line: w.Line, Weight: string(clusterconf.Ignored), What: "not known", Text: w.Text})
	}
	services, more := rgmanager.Read(c, lenient)
	more = append(c.Notes(clusterconf.Cluster{}), more...)
	if !slices.ContainsFunc(more, func(n clusterconf.Note) bool { return n.Weight == clusterconf.Refused }) {
		for i := range services {
			more = append(more, services[i].Taken())
		}
	}
	slices.SortStableFunc(more, func(a, b clusterconf.Note) int { return a.Line - b.Line })
	for _, n := range more {
		d.Notes = append(d.Notes, api.ClusterConfNote{Line: n.Line, Weight: string(n.Weight), What: n.What, Text: n.Text})
		d.Refused = d.Refused || n.Weight == clusterconf.Refused
	}
	if a.format == "json" || a.format == "yaml" {
		if err := a.writeDoc(a.Out, d); err != nil {
			return err
		}
	} else {
		a.confNotes(file, d.Notes)
		fmt.Fprintf(a.Err, "parsed %s: cluster %s, version %d, %d %s\n", clean(file), c.Name, c.Version, len(c.Nodes),
			plural(len(c.Nodes), "node"))
	}
	if d.Refused {
		return refused(file)
	}
	return nil
}
