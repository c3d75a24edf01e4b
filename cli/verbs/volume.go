package verbs

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/google/uuid"
	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/storeurl"
	"github.com/blockhouse-san/blockhouse/cli/size"
)

// volumeView returns the view of the given volumes. It has columns for the tenant and the labels only
// if one of the volumes needs them.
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
			{head: "COPIES", cell: func(v api.Volume) string { return join(v.Replicas) }},
			{head: "LUNS", cell: func(v api.Volume) string { return join(v.LUNs) }},
			{head: "CAUSE", cell: causeOf},
			{head: "BLOCK", wide: true, right: true, cell: func(v api.Volume) string { return strconv.Itoa(v.BlockSize) }},
			{head: "BYTES", wide: true, right: true, cell: func(v api.Volume) string { return strconv.FormatInt(v.Size, 10) }},
			{head: "EPOCH", wide: true, right: true, cell: func(v api.Volume) string { return strconv.FormatUint(v.Epoch, 10) }},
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
	if slices.ContainsFunc(volumes, func(v api.Volume) bool { return v.Tenant != "" }) {
		more = append(more, col[api.Volume]{head: "TENANT", cell: func(v api.Volume) string { return dash(v.Tenant) }})
	}
	if slices.ContainsFunc(volumes, func(v api.Volume) bool { return len(v.Labels) > 0 }) {
		more = append(more, col[api.Volume]{head: "LABELS", cell: labelsCell})
	}
	cause := slices.IndexFunc(out.cols, func(c col[api.Volume]) bool { return c.head == "CAUSE" })
	out.cols = slices.Insert(out.cols, cause, more...)
	return out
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
		out += fmt.Sprintf(", %d MiB in doubt after a crash", 4*c.Doubt)
	}
	if c.Adopted > 0 {
		out += fmt.Sprintf(", %d blocks taken as they were", c.Adopted)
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
const storeHelp = "put it on an existing file:/path, block:/dev/x, lvm:group/volume, nbd://host/export or nbd+unix:///export?socket=/path; its size is taken (mem: wants --size)"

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
		return usagef("", "%s: --size and --store: the size is the store's", cmd)
	case u != nil && !u.OwnSize() && sz == 0, u == nil && sz == 0 && needed:
		return usagef("clusteradm "+cmd+" "+name+" --size 1GiB", "%s: --size is missing", cmd)
	}
	return needsUnit(cmd, sz)
}

// needsUnit rejects a small size such as 10 that is not a whole number of blocks, because the user
// probably forgot the unit.
func needsUnit(cmd string, sz int64) error {
	if sz < 1<<16 && sz%512 != 0 {
		return usagef("", "%s: --size %d is %d bytes: write a unit, such as %dG", cmd, sz, sz, sz)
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
		return usagef("", "%s: --block-size %d: a logical block has 512 or 4096 bytes", cmd, n)
	}
	return nil
}

const minReplicasHelp = "create the volume even if only this many replicas have a node online; " +
	"the others are filled when their nodes return (default: all)"

// checkReplicas checks --replicas and --min-replicas. With --if-not-exists it clears a number of
// replicas that the user did not give, so that a volume that has gained replicas still matches.
func checkReplicas(c *cobra.Command, replicas *int, least int, ifNotExists bool) error {
	switch {
	case *replicas < 1:
		return usagef("", "%s: --replicas %d: at least one copy", what(c), *replicas)
	case c.Flags().Changed("min-replicas") && (least < 1 || least > *replicas):
		return usagef("", "%s: invalid --min-replicas %d: must be between 1 and --replicas, which is %d", what(c), least, *replicas)
	case ifNotExists && !c.Flags().Changed("replicas"):
		*replicas = 0
	}
	return nil
}

// refuseEmptyFlags returns an error if one of the flags was given an empty value, which is usually
// an unset shell variable.
func refuseEmptyFlags(c *cobra.Command, names ...string) error {
	for _, name := range names {
		if f := c.Flags().Lookup(name); f.Changed && f.Value.String() == "" {
			return usagef(c.CommandPath()+" --help", "%s: --%s is empty", what(c), name)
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
		volumes = complete(a, api.PathVolumes, func(v api.Volume) string { return v.Name })
	)
	create = a.verb("create NAME", "make a volume", func(ctx context.Context, args []string) error {
		if err := storeSize("volume create", args[0], req.Store, int64(sz), true); err != nil {
			return err
		}
		if err := checkBlockSize("volume create", req.BlockSize); err != nil {
			return err
		}
		if err := checkReplicas(create, &req.Replicas, req.MinReplicas, req.IfNotExists); err != nil {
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
		v, err := post[api.Volume](ctx, a, api.PathVolumes, req)
		if err != nil {
			return err
		}
		a.warn(v.Warning)
		return printOne(a, v, volumeView(v))
	})
	create.Long = "Make a volume: bytes without a LUN number. \"clusteradm lun create\" makes volume and\nLUN in one step.\n\nSizes: " + size.Help + ".\n\nWith --store it lies on a file, device or export that exists, and which stays when\nthe volume is deleted (stores.md of the manual). With --integrity a crc32c of every 4 KiB is\nkept and verified on read."
	f := create.Flags()
	f.Var(&sz, "size", size.Help)
	f.IntVar(&req.BlockSize, "block-size", 512, "logical block in bytes: 512 or 4096")
	f.IntVar(&req.Replicas, "replicas", 1, "copies on different nodes: 1 to 3")
	f.IntVar(&req.MinReplicas, "min-replicas", 0, minReplicasHelp)
	f.StringVar(&req.Tenant, "tenant", "", "create the volume for this tenant; its name must be TENANT.NAME")
	f.StringArrayVar(&labels, "label", nil, "set the label `KEY=VALUE`; may be repeated")
	f.StringVar(&req.Node, "node", "", "node of the first copy, or the nodes of several with commas (default: chosen)")
	f.StringVar(&req.Store, "store", "", storeHelp)
	f.BoolVar(&req.Integrity, "integrity", false, "keep a checksum of every 4 KiB and verify it on read")
	f.BoolVar(&req.IfNotExists, "if-not-exists", false, "succeed if the volume exists with the same parameters")
	a.completeNodes(create, "node")

	show := a.verb("show NAME", "show everything known of a volume", func(ctx context.Context, args []string) error {
		v, err := get[api.Volume](ctx, a, volumePath(args[0]))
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
	scrub := a.verb("scrub NAME", "verify all checksums of a volume in the background", func(ctx context.Context, args []string) error {
		if stop && rate != 0 {
			return usagef("", "volume scrub: --stop and --rate: a scrub that ends has no rate")
		}
		d, err := post[api.Done](ctx, a, volumePath(args[0], "scrub"), api.VolumeScrub{Rate: int64(rate), Stop: stop})
		if err != nil {
			return err
		}
		return a.printDone(d, "the scrub of volume "+args[0]+" has begun")
	})
	scrub.Long = "Read the whole volume and compare it with its checksums (--integrity), in the\nbackground. \"volume show\" tells progress and what was found, \"events\" the end.\nOf a volume with several copies all are read, and damage is mended from another one:\n\"volume status\" tells of that."
	scrub.Example = "  clusteradm volume scrub v1 --rate 50M"
	scrub.Flags().Var(&rate, "rate", "bytes a second at most (default: no limit): "+size.Help)
	scrub.Flags().BoolVar(&stop, "stop", false, "end a scrub that runs")
	limit, cache, label := a.volumeLimitCmd(), a.volumeCacheCmd(), a.volumeLabelCmd()
	cache.ValidArgsFunction, label.ValidArgsFunction = volumes, volumes
	show.ValidArgsFunction, del.ValidArgsFunction, scrub.ValidArgsFunction, limit.ValidArgsFunction = volumes, volumes, volumes, volumes
	cmds := append([]*cobra.Command{create, alias(a.volumeListCmd(), "ls"), show, scrub, alias(del, "rm"), a.volumeUndeleteCmd(), a.volumeAdoptCmd(), limit, cache, label},
		a.replicaCmds()...)
	return a.group(&cobra.Command{Use: "volume", Short: "volumes: the bytes", Aliases: []string{"vol"}}, cmds...)
}
