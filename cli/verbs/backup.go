package verbs

import (
	"context"
	"strings"

	"github.com/google/uuid"
	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/size"
)

func init() { noun((*app).backupCmd) }

// backupsIn returns the request for the backups in a repository.
func backupsIn(repository string) api.Request[api.List[api.Backup]] {
	return api.RouteListBackups.With(api.ByName{Name: repository})
}

// ofBackup returns a request about the backup that the arguments REPOSITORY BACKUP name.
func ofBackup[B any](args []string, body B) api.OfBackup[B] {
	return api.OfBackup[B]{Name: args[0], ID: args[1], Body: body}
}

func backupView() view[api.Backup] {
	// known hides the fields of a backup whose manifest could not be read.
	known := func(cell func(api.Backup) string) func(api.Backup) string {
		return func(b api.Backup) string {
			if b.Size == 0 {
				return "-"
			}
			return cell(b)
		}
	}
	return view[api.Backup]{
		kind: "Backup",
		name: func(b api.Backup) string { return b.ID },
		cols: []col[api.Backup]{
			{head: "ID", cell: func(b api.Backup) string { return b.ID }},
			{head: "VOLUME", cell: func(b api.Backup) string { return dash(b.Volume) }},
			{head: "TIME", cell: func(b api.Backup) string { return when(b.Time) }},
			{head: "TYPE", cell: known(func(b api.Backup) string {
				if b.Parent == "" {
					return "full"
				}
				return "incremental"
			})},
			{head: "SIZE", right: true, cell: known(func(b api.Backup) string { return size.Format(b.Size) })},
			{head: "STORED", right: true, cell: known(func(b api.Backup) string { return size.Format(b.Stored) })},
			{head: "STATE", state: true, cell: func(b api.Backup) string { return string(b.State) }},
			{head: "PARENT", wide: true, cell: func(b api.Backup) string { return dash(b.Parent) }},
			{head: "SCHEDULE", wide: true, cell: func(b api.Backup) string { return dash(b.Schedule) }},
			{head: "CLUSTER", wide: true, cell: func(b api.Backup) string { return dash(b.Cluster) }},
			{head: "DAMAGE", wide: true, cell: func(b api.Backup) string { return dash(b.Why) }},
		},
	}
}

func (a *app) backupCmd() *cobra.Command {
	list := a.listVerb("list REPOSITORY", "List the backups in a repository, oldest first",
		func(ctx context.Context, args []string) error {
			l, err := whileInProgress(ctx, a, func() (api.List[api.Backup], error) { return sendList(ctx, a, backupsIn(args[0])) })
			if err != nil {
				return err
			}
			return printList(a, l, backupView())
		})
	show := a.verb("show REPOSITORY BACKUP", "Show a backup", func(ctx context.Context, args []string) error {
		b, err := call(ctx, a, api.RouteGetBackup, ofBackup(args, api.None{}))
		if err != nil {
			return err
		}
		return printOne(a, b, backupView())
	})
	verbs := []*cobra.Command{a.backupCreateCmd(), list, show, a.backupVerifyCmd(), a.backupRestoreCmd(),
		a.backupRemoveCmd()}
	for _, c := range verbs {
		c.ValidArgsFunction = a.completeBackup
	}
	return a.group(&cobra.Command{Use: "backup", Short: "Manage backups of volumes",
		Long: `Manage backups of volumes. Start with "clusteradm backup repository add".
To back up the cluster's configuration, use "clusteradm cluster save".`},
		append(verbs, a.repositoryCmd(), a.backupJobCmd())...)
}

// completeBackup completes a repository, and then one of its backups or the volume to back up.
func (a *app) completeBackup(c *cobra.Command, args []string, prefix string) ([]string, cobra.ShellCompDirective) {
	switch {
	case len(args) == 0:
		return complete(a, api.RouteListRepositories, repositoryView().name)(c, nil, prefix)
	case len(args) == 1 && c.Name() == "create":
		return complete(a, api.RouteListVolumes, volumeView().name)(c, nil, prefix)
	case len(args) == 1 && c.Name() != "list":
		return completeFrom(a, backupsIn(args[0]), backupView().name)(c, nil, prefix)
	}
	return nil, cobra.ShellCompDirectiveNoFileComp
}

const backupRateUsage = "maximum bytes per second to or from the repository, such as 50M (default: no limit)"

func backupOptionFlags(c *cobra.Command, o *api.BackupOptions) {
	o.RequestID = uuid.NewString()
	c.Flags().Var((*sizeFlag)(&o.Rate), "rate", backupRateUsage)
	onlyOnce(c, "rate")
}

func (a *app) backupCreateCmd() *cobra.Command {
	var q api.BackupCreate
	c := a.backupJobVerb("create REPOSITORY VOLUME[@SNAPSHOT]", "Back up a volume",
		`Take a snapshot of a volume and back it up, or back up an existing snapshot.
After the first backup, only the changed blocks are read and stored. The snapshot
stays on the volume until the next backup, because it tracks those changes.`,
		func(c *cobra.Command, args []string) (jobRequest, error) {
			var named bool
			if q.Volume, q.Snapshot, named = strings.Cut(args[1], "@"); named && q.Snapshot == "" {
				return jobRequest{}, flagUsage(c, "the name of the snapshot must not be empty")
			}
			return api.RouteCreateBackup.With(withName(args[0], q)), nil
		})
	c.Example = "  clusteradm backup create offsite db"
	c.Flags().BoolVar(&q.Full, "full", false, "write a full backup, which depends on no other backup")
	c.Flags().BoolVar(&q.Verify, "verify", false, "read the new backup back and check it")
	backupOptionFlags(c, &q.BackupOptions)
	return c
}

func (a *app) backupVerifyCmd() *cobra.Command {
	var q api.BackupVerify
	c := a.backupJobVerb("verify REPOSITORY BACKUP", "Check that a backup can be restored",
		`Read a backup and all backups that it depends on, and check every byte. If an
object is missing, truncated or changed, the command fails and names it.`,
		func(_ *cobra.Command, args []string) (jobRequest, error) {
			return api.RouteVerifyBackup.With(ofBackup(args, q)), nil
		})
	backupOptionFlags(c, &q.BackupOptions)
	return c
}

func (a *app) backupRestoreCmd() *cobra.Command {
	var q api.BackupRestoreInPlace
	var inPlace bool
	c := a.backupJobVerb("restore REPOSITORY BACKUP VOLUME", "Restore a backup into a new volume, or in place",
		`Create VOLUME and fill it from a backup. An existing volume is never overwritten.
Hosts cannot use the new volume until it is complete. If the restore needs a
damaged object, the command names it and the new volume is deleted, unless you
pass --skip-damaged.

With --in-place, the complete new volume takes the name, the WWID, the tenant, the
LUNs, the services and the schedules of VOLUME. The previous volume is kept under
another name and WWID. Like a rollback, this is refused while VOLUME is in use. If
VOLUME no longer exists, the new volume gets the identity that it had.`,
		func(c *cobra.Command, args []string) (jobRequest, error) {
			q.Volume = args[2]
			return a.restoreRequest(c, args[:2], q, inPlace)
		})
	c.Example = "  clusteradm backup restore offsite 20260131-020000-9f0e1a2b3c4d db-restored"
	c.Flags().IntVar(&q.Replicas, "replicas", 0, "number of replicas (default: as the original volume)")
	c.Flags().StringSliceVar(&q.Nodes, "node", nil, "place a replica on this node; can be repeated")
	c.Flags().BoolVar(&q.Encrypted, "encrypt", false, "encrypt the new volume even if the original volume was not encrypted")
	c.Flags().BoolVar(&q.SkipDamaged, "skip-damaged", false, "continue past damaged and missing objects, and list the lost ranges")
	c.Flags().StringVar(&q.Tenant, "tenant", "", "give the new volume to this tenant; VOLUME must be named TENANT.NAME")
	c.Flags().BoolVar(&inPlace, "in-place", false, "give the restored volume the identity of VOLUME, and keep the previous volume")
	c.Flags().BoolVar(&q.Force, "force", false, "with --in-place, replace VOLUME even if it is in use; its hosts must discard their caches")
	backupOptionFlags(c, &q.BackupOptions)
	onlyOnce(c, "replicas", "tenant")
	a.completeNodes(c, "node")
	return c
}

func (a *app) backupRemoveCmd() *cobra.Command {
	var q api.BackupRemove
	c := a.backupJobVerb("remove REPOSITORY BACKUP", "Delete a backup permanently",
		`Delete a backup permanently. If incremental backups depend on it, the command
fails unless you pass --dependents. If another cluster may still be adding to the
backup's chain, the command fails unless you pass --other-cluster.`,
		func(c *cobra.Command, args []string) (jobRequest, error) {
			what := "Permanently delete backup " + clean(args[1])
			if q.Dependents {
				what += " and all backups that depend on it"
			}
			return api.RouteRemoveBackup.With(ofBackup(args, q)), a.confirm(c.Context(), what)
		})
	c.Flags().BoolVar(&q.Dependents, "dependents", false, "also delete the incremental backups that depend on this backup")
	c.Flags().BoolVar(&q.OtherCluster, "other-cluster", false, "delete the backup even if another cluster may be adding to its chain")
	return c
}

// restoreRequest validates the restore of the backup that args name, and returns its request.
func (a *app) restoreRequest(c *cobra.Command, args []string, q api.BackupRestoreInPlace, inPlace bool) (jobRequest, error) {
	switch {
	case emptyName(c, "node", q.Nodes):
		return jobRequest{}, flagUsage(c, "--node must not be empty")
	case c.Flags().Changed("replicas") && q.Replicas < 1:
		return jobRequest{}, flagUsage(c, "--replicas must be at least 1")
	case q.Force && !inPlace:
		return jobRequest{}, flagUsage(c, "--force requires --in-place")
	case inPlace:
		return api.RouteRestoreInPlace.With(ofBackup(args, q)),
			a.confirm(c.Context(), "Replace the contents of volume "+clean(q.Volume)+" with backup "+clean(args[1]))
	}
	return api.RouteRestoreBackup.With(ofBackup(args, q.BackupRestore)), nil
}
