package verbs

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/google/uuid"
	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/storeurl"
	"github.com/blockhouse-san/blockhouse/cli/size"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// volumeView returns the view of the given volumes. It has columns for the tenant and the labels
// only if one of the volumes needs them.
func volumeView(volumes ...api.Volume) view[api.Volume] {
	out := view[api.Volume]{
		kind: "Volume",
		name: func(v api.Volume) string { return v.Name },
		cols: []col[api.Volume]{
			{head: "NAME", cell: func(v api.Volume) string { return v.Name }},
			{head: "SIZE", right: true, cell: func(v api.Volume) string { return size.Format(v.Size) }},
			{head: "STATE", state: true, cell: func(v api.Volume) string { return dash(v.State) }},
			{head: "HEALTH", state: true, cell: func(v api.Volume) string { return dash(string(v.Health)) }},
			{head: "PRIMARY", cell: func(v api.Volume) string { return dash(v.Primary) }},
			{head: "REPLICAS", cell: func(v api.Volume) string { return join(v.Replicas) }},
			{head: "LUNS", cell: func(v api.Volume) string { return join(v.LUNs) }},
			{head: "CAUSE", cell: causeOf},
			{head: "BLOCK", wide: true, right: true, cell: func(v api.Volume) string { return strconv.Itoa(v.BlockSize) }},
			{head: "BYTES", wide: true, right: true, cell: func(v api.Volume) string { return strconv.FormatInt(v.Size, 10) }},
			{head: "EPOCH", wide: true, right: true, cell: func(v api.Volume) string {
				return strconv.FormatUint(v.Epoch, 10)
			}},
			{head: "IN-SYNC", wide: true, cell: func(v api.Volume) string { return join(v.ISR) }},
			{head: "UUID", wide: true, cell: func(v api.Volume) string { return v.UUID }},
			{head: "STORE", wide: true, cell: func(v api.Volume) string { return dash(v.Store) }},
			{head: "CHECKSUMS", wide: true, cell: checksums},
			{head: "LIMITS", wide: true, cell: limits},
			{head: "ENGINE", wide: true, cell: func(v api.Volume) string { return dash(v.Engine) }},
			{head: "CACHE", wide: true, cell: cacheMode},
		},
	}
	var more []col[api.Volume]
	if slices.ContainsFunc(volumes, func(v api.Volume) bool { return v.Snapshots != nil }) {
		more = append(more, col[api.Volume]{head: "SNAPSHOTS", wide: true, cell: volumeSnapshotsCell})
	}
	if slices.ContainsFunc(volumes, func(v api.Volume) bool { return v.Tenant != "" }) {
		more = append(more, col[api.Volume]{head: "TENANT", cell: func(v api.Volume) string { return dash(v.Tenant) }})
	}
	if slices.ContainsFunc(volumes, func(v api.Volume) bool { return v.DeletedName != "" }) {
		more = append(more, col[api.Volume]{head: "OLD-NAME", cell: func(v api.Volume) string { return dash(v.DeletedName) }})
	}
	if slices.ContainsFunc(volumes, func(v api.Volume) bool { return len(v.Labels) > 0 }) {
		more = append(more, col[api.Volume]{head: "LABELS", cell: labelsCell})
	}
	if slices.ContainsFunc(volumes, func(v api.Volume) bool { return v.Encrypted }) {
		more = append(more, col[api.Volume]{head: "ENCRYPTED", cell: func(v api.Volume) string { return yesNo(v.Encrypted) }})
	}
	if slices.ContainsFunc(volumes, func(v api.Volume) bool { return v.Reserved }) {
		more = append(more, col[api.Volume]{head: "RESERVED", cell: reservedCell})
	}
	if slices.ContainsFunc(volumes, func(v api.Volume) bool { return v.MinInSync > 1 }) {
		more = append(more, col[api.Volume]{head: "MIN-IN-SYNC", right: true, cell: minInSyncCell})
	}
	if slices.ContainsFunc(volumes, func(v api.Volume) bool { return v.Settings != nil }) {
		more = append(more, col[api.Volume]{head: "SETTINGS", wide: true, cell: settingsCell})
	}
	if slices.ContainsFunc(volumes, func(v api.Volume) bool { return v.WWID != "" }) {
		more = append(more, col[api.Volume]{head: "WWID", wide: true, cell: func(v api.Volume) string { return dash(v.WWID) }},
			col[api.Volume]{head: "SERIAL", wide: true, cell: func(v api.Volume) string { return dash(v.Serial) }})
	}
	if slices.ContainsFunc(volumes, func(v api.Volume) bool { return v.Clone != nil }) {
		more = append(more, col[api.Volume]{head: "SOURCE", cell: sourceCell})
	}
	if slices.ContainsFunc(volumes, func(v api.Volume) bool { return len(v.UsedBy)+len(v.Shares) > 0 }) {
		more = append(more, col[api.Volume]{head: "USED-BY", cell: usedByCell})
	}
	if slices.ContainsFunc(volumes, func(v api.Volume) bool { return v.Backups != nil }) {
		more = append(more, backupColumns()...)
	}
	cause := slices.IndexFunc(out.cols, func(c col[api.Volume]) bool { return c.head == "CAUSE" })
	out.cols = slices.Insert(out.cols, cause, more...)
	return out
}

func usedByCell(v api.Volume) string {
	var users []string
	for _, u := range v.UsedBy {
		users = append(users, u.Kind+" "+u.Name)
	}
	for _, name := range v.Shares {
		users = append(users, "share "+name)
	}
	return dash(strings.Join(users, ", "))
}

// causeOf describes what is wrong with a volume and, if the volume is down, which command to run
// next.
func causeOf(v api.Volume) string {
	if v.Command == "" {
		return dash(v.Cause)
	}
	return v.Cause + "; next: " + v.Command
}

// checksums formats a volume's checksum status for a table cell.
func checksums(v api.Volume) string {
	if !v.Integrity {
		return "off"
	}
	c := v.Checksums
	if c == nil {
		return "on"
	}
	out := "on, ok"
	if c.Damaged > 0 {
		out = fmt.Sprintf("on, %d damaged blocks at %v", c.Damaged, c.Offsets)
	}
	if c.Doubt > 0 {
		out += fmt.Sprintf(", %d MiB unverified after a crash", 4*c.Doubt)
	}
	if c.Adopted > 0 {
		out += fmt.Sprintf(", %d blocks accepted without verification", c.Adopted)
	}
	if s := c.Scrub; s != nil && s.Size > 0 {
		out += fmt.Sprintf("; scrub %s at %d %%", s.State, s.Done*100/s.Size)
		if s.State == "done" {
			out += " " + s.Ended.UTC().Format(time.RFC3339)
		}
		if s.Error != "" {
			out += ": " + s.Error
		}
	}
	return out
}

// storeHelp is the help of --store.
const storeHelp = "use an existing backing store and its size: file:/path, block:/dev/x, lvm:group/volume, " +
	"nbd://host/export or nbd+unix:///export?socket=/path; mem: requires --size"

// storeSize checks --size and --store together.
func storeSize(cmd, name, store string, sz int64, needed bool) error {
	u, err := (*storeurl.URL)(nil), error(nil)
	if store != "" {
		if u, err = storeurl.Parse(store); err != nil {
			return usagef("", "%s: --store: %v", cmd, err)
		}
	}
	switch {
	case u != nil && u.OwnSize() && sz != 0:
		return usagef("", "%s: --size cannot be used with this --store, because the backing store determines the size", cmd)
	case u != nil && !u.OwnSize() && sz == 0, u == nil && sz == 0 && needed:
		return usagef(advice.Run("%s %s --size SIZE", cmd, name), "%s: --size is required, for example 1GiB", cmd)
	}
	return needsUnit(cmd, sz)
}

// needsUnit rejects a small size such as 10 that is not a whole number of blocks, because the user
// probably forgot the unit.
func needsUnit(cmd string, sz int64) error {
	if sz < 1<<16 && sz%512 != 0 {
		return usagef("", "%s: --size %d means %d bytes: add a unit, such as %dG", cmd, sz, sz, sz)
	}
	return nil
}

// sizeFlag is a pflag.Value for a size in bytes.
type sizeFlag int64

func (s *sizeFlag) String() string {
	if *s == 0 {
		return ""
	}
	return size.Format(int64(*s))
}

func (s *sizeFlag) Set(v string) error {
	n, err := size.Parse(v)
	if err != nil {
		return err
	}
	if n == 0 {
		return size.ErrZero
	}
	*s = sizeFlag(n)
	return nil
}

func (s *sizeFlag) Type() string { return "SIZE" }

func checkBlockSize(cmd string, n int) error {
	if n != 512 && n != 4096 {
		return usagef("", "%s: invalid --block-size %d: must be 512 or 4096", cmd, n)
	}
	return nil
}

const minReplicasHelp = "create the volume as long as this many of its nodes are online; " +
	"the other replicas are synchronized when their nodes return (default: all)"

// checkReplicas checks --replicas and --min-replicas. Without --replicas, only the server knows the number.
func checkReplicas(c *cobra.Command, replicas, least int) error {
	switch given := c.Flags().Changed("replicas"); {
	case given && replicas < 1:
		return usagef("", "%s: invalid --replicas %d: must be at least 1", commandName(c), replicas)
	case c.Flags().Changed("min-replicas") && least < 1:
		return usagef("", "%s: invalid --min-replicas %d: must be between 1 and --replicas", commandName(c), least)
	case given && least > replicas:
		return usagef("", "%s: invalid --min-replicas %d: must be between 1 and --replicas, which is %d",
			commandName(c), least, replicas)
	}
	return nil
}

// refuseEmptyFlags returns an error if one of the flags was given an empty value, which is usually
// an unset shell variable.
func refuseEmptyFlags(c *cobra.Command, names ...string) error {
	for _, name := range names {
		if f := c.Flags().Lookup(name); f.Changed && f.Value.String() == "" {
			return usagef(c.CommandPath()+" --help", "%s: --%s is empty", commandName(c), name)
		}
	}
	return nil
}

func (a *app) volumeCmd() *cobra.Command {
	var (
		sz      sizeFlag
		req     api.VolumeCreate
		labels  []string
		create  *cobra.Command
		volumes = complete(a, api.RouteListVolumes, func(v api.Volume) string { return v.Name })
	)
	create = a.verb("create NAME", "Create a volume", func(ctx context.Context, args []string) error {
		if err := storeSize("volume create", args[0], req.Store, int64(sz), true); err != nil {
			return err
		}
		if err := checkBlockSize("volume create", req.BlockSize); err != nil {
			return err
		}
		if err := checkReplicas(create, req.Replicas, req.MinReplicas); err != nil {
			return err
		}
		if err := refuseEmptyFlags(create, "tenant"); err != nil {
			return err
		}
		if len(labels) > 0 {
			parsed, err := parseLabels(create, labels)
			if err != nil {
				return err
			}
			req.Labels = &parsed
		}
		req.Name, req.Size, req.RequestID = args[0], int64(sz), uuid.NewString()
		v, err := call(ctx, a, api.RouteCreateVolume, req)
		if err != nil {
			return err
		}
		a.warn(v.Warning)
		return printCreated(a, v, volumeView(v), briefVolume)
	})
	create.Long = `Create a volume. The volume is not exported over iSCSI until you create a LUN
for it or attach it to a host. "clusteradm lun create" can create a volume and
its LUN in one step.

Specify a size as ` + size.Help + `.

With --store, the volume uses an existing file, block device or NBD export as
its backing store. The backing store is kept when the volume is deleted (see
stores.md in the manual). With --integrity, a CRC32C checksum is stored for
every 4 KiB and verified on each read.`
	f := create.Flags()
	f.Var(&sz, "size", "size of the volume: "+size.Help)
	f.IntVar(&req.BlockSize, "block-size", 512, "logical block size in bytes: 512 or 4096")
	f.IntVar(&req.Replicas, "replicas", 0, replicasHelp)
	f.IntVar(&req.MinReplicas, "min-replicas", 0, minReplicasHelp)
	f.IntVar(&req.MinInSync, "min-in-sync", 0, minInSyncHelp)
	f.StringVar(&req.Tenant, "tenant", "", "create the volume for this tenant; its name must be TENANT.NAME")
	f.StringArrayVar(&labels, "label", nil, "set the label `KEY=VALUE`; may be repeated")
	f.StringVar(&req.Node, "node", "", "place the replicas on these nodes, comma-separated (default: automatic)")
	f.StringVar(&req.Store, "store", "", storeHelp)
	f.BoolVar(&req.Integrity, "integrity", false, "store a checksum for every 4 KiB and verify it on each read")
	f.BoolVar(&req.Encrypted, "encrypt", false, "encrypt the volume and its snapshots at rest (see encryption.md in the manual)")
	identityFlags(create, &req.WWID, &req.Serial)
	f.BoolVar(&req.Reserved, "reserve", false, reserveHelp)
	f.BoolVar(&req.IfNotExists, "if-not-exists", false, "succeed if the volume exists with the same parameters")
	a.completeNodes(create, "node")

	show := a.verb("show NAME", "Show the details of a volume", func(ctx context.Context, args []string) error {
		v, err := call(ctx, a, api.RouteGetVolume, api.ByName{Name: args[0]})
		if err != nil {
			return err
		}
		return printOne(a, v, volumeView(v))
	})
	del := a.volumeDeleteCmd()
	var (
		rate sizeFlag
		stop bool
	)
	scrub := a.verb("scrub NAME", "Verify all checksums of a volume in the background",
		func(ctx context.Context, args []string) error {
			if stop && rate != 0 {
				return usagef("", "volume scrub: --stop and --rate cannot be used together")
			}
			d, err := call(ctx, a, api.RouteScrubVolume, withName(args[0], api.VolumeScrub{Rate: int64(rate), Stop: stop}))
			if err != nil {
				return err
			}
			return a.printDone(d, "the scrub of volume "+args[0]+" has started")
		})
	a.addWaitFlag(scrub, "the scrub is complete", (*app).waitForCheck)
	scrub.Long = `Read the whole volume in the background, and verify it against its checksums
(see --integrity of "volume create"). "volume show" shows the progress and the
errors found, and "events" reports when the scrub is complete.

For a replicated volume, all replicas are read, and damaged blocks are repaired
from another replica. In that case, "volume status" shows the progress and the
repairs, as a comparison of the replicas.`
	scrub.Example = "  clusteradm volume scrub v1 --rate 50M"
	scrub.Flags().Var(&rate, "rate", "maximum bytes per second (default: no limit): "+size.Help)
	scrub.Flags().BoolVar(&stop, "stop", false, "stop a running scrub")
	limit, cache, label, reserve := a.volumeLimitCmd(), a.volumeCacheCmd(), a.volumeLabelCmd(), a.volumeReserveCmd()
	minimum, set := a.volumeMinInSyncCmd(), a.volumeSetCmd()
	minimum.ValidArgsFunction, set.ValidArgsFunction = volumes, volumes
	cache.ValidArgsFunction, label.ValidArgsFunction, reserve.ValidArgsFunction = volumes, volumes, volumes
	show.ValidArgsFunction, del.ValidArgsFunction, scrub.ValidArgsFunction, limit.ValidArgsFunction = volumes, volumes,
		volumes, volumes
	cmds := append([]*cobra.Command{create, a.volumeListCmd(), show, scrub, del,
		a.volumeUndeleteCmd(), a.volumeAdoptCmd(), a.volumeDiscardCmd(), a.volumeKeyCmd(), a.volumeCloneCmd(),
		limit, cache, label, reserve, minimum, set},
		a.replicaCmds()...)
	return a.group(&cobra.Command{Use: "volume", Short: "Manage volumes and their replicas", Aliases: []string{"vol"}}, cmds...)
}
