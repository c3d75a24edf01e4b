package verbs

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/internal/poll"
)

func init() { noun((*app).siteCmd) }

func (a *app) siteCmd() *cobra.Command {
	show := a.verb("show", "Show the progress or the result of the recovery", func(ctx context.Context, _ []string) error {
		r, err := get(ctx, a, api.RouteGetSiteRecovery)
		if err != nil {
			return err
		}
		return a.printSite(r)
	})
	confirm := a.verb("confirm", "Start the recovered services, floating addresses, schedules and notifications", nil)
	confirm.Long = `Confirm that the original site is gone, and start what could have harmed it: the
logins of hosts, services, floating addresses, schedules, notifications and iSNS.
Repeat the command to retry those that have failed. Do not confirm a drill.`
	confirm.RunE = func(c *cobra.Command, _ []string) error { return a.confirmSite(c.Context()) }
	forget := a.verb("forget", "Stop the recovery and remove its record; recovered objects stay", nil)
	forget.Long = `Stop the recovery, and drop the items that have failed or wait for confirmation.
Recovered objects stay, and restores that have started continue.`
	forget.RunE = func(c *cobra.Command, _ []string) error {
		if err := a.confirm(c.Context(), "remove the record of the recovery"); err != nil {
			return err
		}
		ctx, cancel := context.WithTimeout(c.Context(), a.timeout)
		defer cancel()
		d, err := call(ctx, a, api.RouteForgetSiteRecovery, api.None{})
		if err != nil {
			return err
		}
		return a.printDone(d, "")
	}
	return a.group(&cobra.Command{Use: "site", Short: "Manage the recovery of a lost cluster from its backups"},
		a.siteRecoverCmd(), show, confirm, forget)
}

func (a *app) siteRecoverCmd() *cobra.Command {
	var q api.SiteRecover
	add := api.RepositoryAdd{Existing: true}
	c := a.verb("recover LOCATION", "Recover a lost cluster from its backup repository", nil)
	c.Long = `Recover a lost cluster into this new cluster. LOCATION is the directory or the S3
URL of an encrypted repository, or the name of a repository that was added before.
The command adds the repository, shows a plan, and asks for confirmation.

Volumes get their old WWIDs. The plan names what has no backup and what is left
out, such as fence devices and tokens. The logins of hosts, services,
floating addresses, schedules and notifications stay off until you run
"clusteradm site confirm", so a drill does not harm a site that is still running.

The recovery runs in the cluster and continues if you interrupt the command.
Repeat the command to wait for it again, or to retry what has failed.`
	c.Example = `  clusteradm site recover /mnt/backup --passphrase-file /root/passphrase
  clusteradm site recover /mnt/backup --passphrase-file /root/passphrase --map-node n1=m1 --dry-run`
	f := c.Flags()
	f.StringVar(&add.Name, "name", "recovery", "add the repository under this name")
	a.repositoryFlags(c, &add)
	f.StringVar(&q.Cluster, "cluster", "", "name or UUID of the lost cluster, if the repository has several")
	nodes := f.StringSlice("map-node", nil, "replace the lost node OLD with the node NEW, as OLD=NEW; can be repeated")
	f.StringSliceVar(&q.UseVolumes, "use-volume", nil, "use the existing volume with this name instead of a backup; can be repeated")
	f.BoolVar(&q.Newest, "newest", false, "restore the newest backup of each volume, even if a service's volumes then do not match")
	at := f.String("at", "", "use nothing that is newer than this `TIME`, such as 2026-01-31T12:00:00Z")
	dryRun := f.Bool("dry-run", false, "only add the repository and show the plan")
	onlyOnce(c, "name", "cluster", "at")
	c.RunE = func(c *cobra.Command, args []string) (err error) {
		for _, text := range *nodes {
			from, to, _ := strings.Cut(text, "=")
			if from == "" || to == "" {
				return flagUsage(c, fmt.Sprintf("invalid --map-node %q: must be OLD=NEW", text))
			}
			q.Nodes = append(q.Nodes, api.SiteNode{Old: from, New: to})
		}
		if f.Changed("at") {
			if q.At, err = parseMoment(*at); err != nil {
				return flagUsage(c, fmt.Sprintf("invalid --at %q: must be a time such as 2026-01-31T12:00:00Z or \"2026-01-31 12:00\"", *at))
			}
		}
		add.Location = args[0]
		q.Repository, err = a.siteRepository(c, add)
		if err != nil {
			return err
		}
		return a.recoverSite(c.Context(), q, *dryRun)
	}
	return c
}

// parseMoment reads a time. Without a zone, it is the local time.
func parseMoment(text string) (t time.Time, err error) {
	text = strings.Replace(strings.ToUpper(strings.TrimSpace(text)), " ", "T", 1)
	for _, layout := range []string{time.RFC3339, "2006-01-02T15:04Z07:00", "2006-01-02T15:04:05", "2006-01-02T15:04"} {
		if t, err = time.ParseInLocation(layout, text, time.Local); err == nil {
			break
		}
	}
	return t.UTC(), err
}

// siteRepository returns the name of the repository at a location, which it adds if necessary.
func (a *app) siteRepository(c *cobra.Command, q api.RepositoryAdd) (string, error) {
	if !strings.Contains(q.Location, "/") {
		return q.Location, nil
	}
	if err := a.readRepositoryFiles(c, &q); err != nil {
		return "", err
	}
	known, err := getInTime(c.Context(), a, api.RouteListRepositories)
	if err != nil {
		return "", err
	}
	for _, r := range known.Items {
		if filepath.Clean(r.Location) == filepath.Clean(q.Location) {
			return r.Name, nil
		}
	}
	if slices.ContainsFunc(known.Items, func(r api.Repository) bool { return r.Name == q.Name }) {
		return "", api.Errorf(api.CodeExists, "repeat the command with another --name",
			"backup repository %s already exists at another location", q.Name)
	}
	r, err := callInTime(c.Context(), a, api.RouteAddRepository, q)
	return r.Name, err
}

func (a *app) recoverSite(ctx context.Context, q api.SiteRecover, dryRun bool) error {
	request := func(route api.Endpoint[api.SiteRecover, api.SiteRecovery]) (api.SiteRecovery, error) {
		return whileInProgress(ctx, a, func() (api.SiteRecovery, error) { return callInTime(ctx, a, route, q) })
	}
	plan, err := request(api.RoutePlanSiteRecovery)
	switch {
	case err != nil:
		return err
	case dryRun:
		return a.printSite(plan)
	case plan.Running:
		a.progressNote("the recovery is already running")
		return a.followSite(ctx)
	}
	a.previewSite(plan)
	if err := a.confirm(ctx, "recover cluster "+clean(plan.Cluster)+" into this cluster"); err != nil {
		return err
	}
	q.Plan = plan.Plan
	if _, err := request(api.RouteRecoverSite); err != nil {
		return err
	}
	return a.followSite(ctx)
}

func (a *app) confirmSite(ctx context.Context) error {
	r, err := getInTime(ctx, a, api.RouteGetSiteRecovery)
	if err != nil {
		return err
	}
	if !r.Running {
		r.Warnings = nil
		r.Items = slices.DeleteFunc(r.Items, func(x api.SiteItem) bool { return x.State != api.SiteWaiting && x.State != api.SiteFailed })
		a.previewSite(r)
	}
	if err := a.confirm(ctx, "confirm that the original cluster "+clean(r.Cluster)+" is gone and will not run again"); err != nil {
		return err
	}
	if _, err := callInTime(ctx, a, api.RouteConfirmSiteRecovery, api.None{}); err != nil {
		return err
	}
	return a.followSite(ctx)
}

// followSite waits for the end of the recovery's job, and prints the result.
func (a *app) followSite(ctx context.Context) error {
	bar, warned := a.progress(), map[string]bool{}
	r, err := poll.Until(ctx, a.longWait(), reader(a, api.RouteGetSiteRecovery.With(api.None{})), func(r api.SiteRecovery) (bool, error) {
		for _, x := range r.Items {
			if x.State == api.SitePending && x.Why != "" && !warned[x.Name] {
				warned[x.Name] = true
				bar.clear()
				a.warn(fmt.Sprintf("%s %s is waiting: %s", x.Kind, x.Name, x.Why))
			}
		}
		bar.note(fmt.Sprintf("recovering: %d done, %d pending", r.Count(api.SiteDone), r.Count(api.SitePending)))
		return !r.Running, nil
	})
	bar.clear()
	switch {
	case ctx.Err() != nil:
		a.warn("the recovery continues; to see its progress, run clusteradm site show")
		return ctx.Err()
	case err != nil:
		return err
	}
	if err := a.printSite(r); err != nil || r.Count(api.SiteFailed) == 0 {
		return err
	}
	return api.Errorf(api.CodeRefused, "fix the causes that clusteradm site show lists, and repeat the command",
		"the recovery of cluster %s is incomplete: %d of its items have failed", r.Cluster, r.Count(api.SiteFailed))
}

// previewSite prints what a command is going to do, unless a program reads the output.
func (a *app) previewSite(r api.SiteRecovery) {
	if a.format == "table" || a.format == "wide" {
		_ = a.printSite(r) // only the other formats can fail
		fmt.Fprintln(a.Out)
	}
}

func (a *app) printSite(r api.SiteRecovery) error {
	switch a.format {
	case "json", "yaml":
		return a.writeObject(a.Out, "SiteRecovery", r)
	case "name":
		fmt.Fprintln(a.Out, clean(r.Cluster))
		return nil
	}
	fmt.Fprintln(a.Out, clean(fmt.Sprintf("cluster %s (%s), saved %s, in repository %s", r.Cluster, r.ClusterUUID, when(r.Saved), r.Repository)))
	tableOf(a, r.Items, view[api.SiteItem]{cols: []col[api.SiteItem]{
		{head: "KIND", cell: func(x api.SiteItem) string { return x.Kind }},
		{head: "NAME", cell: func(x api.SiteItem) string { return x.Name }},
		{head: "STATE", state: true, cell: func(x api.SiteItem) string { return string(x.State) }},
		{head: "BACKUP", wide: true, cell: func(x api.SiteItem) string { return dash(x.Backup) }},
		{head: "DETAIL", cell: siteDetail},
	}}).write(a.Out, "")
	var counts []string
	for _, state := range []api.SiteItemState{api.SitePending, api.SiteDone, api.SiteFailed, api.SiteWaiting, api.SiteNoBackup, api.SiteLeftOut} {
		if n := r.Count(state); n > 0 {
			counts = append(counts, fmt.Sprintf("%d %s", n, state))
		}
	}
	fmt.Fprintln(a.Out, dash(strings.Join(counts, ", ")))
	if r.Count(api.SiteWaiting) > 0 {
		fmt.Fprintln(a.Out, "the waiting items stay off until you run clusteradm site confirm")
	}
	for _, text := range r.Warnings {
		a.warn(text)
	}
	return nil
}

func siteDetail(x api.SiteItem) string {
	parts := []string{x.Detail, x.Why}
	if x.State != api.SitePending && x.Why != "" {
		parts[0] = "" // it describes what would have been done
	}
	if x.Next != "" {
		parts = append(parts, "next: "+x.Next)
	}
	return dash(strings.Join(slices.DeleteFunc(parts, func(s string) bool { return s == "" }), "; "))
}
