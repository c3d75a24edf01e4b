package verbs

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/google/uuid"
	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/size"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/internal/text/targetname"
)

func lunView() view[api.LUN] {
	return view[api.LUN]{
		kind: "LUN",
		name: lunName,
		cols: []col[api.LUN]{
			{head: "TARGET", cell: func(l api.LUN) string { return l.Target }},
			{head: "LUN", right: true, cell: func(l api.LUN) string { return strconv.Itoa(l.LUN) }},
			{head: "VOLUME", cell: func(l api.LUN) string { return l.Volume }},
			{head: "STATE", state: true, cell: func(l api.LUN) string { return dash(string(l.State)) }},
			{head: "RO", cell: func(l api.LUN) string { return readOnly(l.ReadOnly) }},
			{head: "WWID", cell: func(l api.LUN) string { return dash(l.WWID) }},
			{head: "URL", cell: func(l api.LUN) string { return join(l.URLs) }},
			{head: "GENERATION", wide: true, right: true, cell: func(l api.LUN) string {
				return strconv.FormatUint(l.Generation, 10)
			}},
		},
	}
}

// readOnly formats the RO cell. It avoids "yes" and "no", because neither value is a good or a bad
// state.
func readOnly(b bool) string {
	if b {
		return "ro"
	}
	return "rw"
}

func lunName(l api.LUN) string { return l.Target + "/" + strconv.Itoa(l.LUN) }

// splitLUN splits IQN/N.
func splitLUN(s string) (iqn string, n int, err error) {
	i := strings.LastIndexByte(s, '/')
	if i > 0 {
		n, err = parseNumber(s[i+1:], 0, 16383)
	}
	if i <= 0 || err != nil {
		return "", 0, usagef("clusteradm lun list -o name",
			"invalid LUN %q: must be IQN/NUMBER, with a number from 0 to 16383", s)
	}
	return s[:i], n, nil
}

// pickLUN returns the LUN that a user named, as TARGET/NUMBER or as a volume with exactly one LUN.
// If target is set, only the volume's LUNs under that target are considered.
func pickLUN(all []api.LUN, verb, name, target string) (api.LUN, error) {
	const list = "clusteradm lun list"
	if strings.Contains(name, "/") {
		iqn, n, err := splitLUN(name)
		if err != nil {
			return api.LUN{}, err
		}
		i := slices.IndexFunc(all, func(l api.LUN) bool { return l.Target == iqn && l.LUN == n })
		if i < 0 {
			i = slices.IndexFunc(all, func(l api.LUN) bool { return targetname.Matches(iqn, l.Target) && l.LUN == n })
		}
		if i < 0 {
			return api.LUN{}, api.Errorf(api.CodeNotFound, list, "lun %s: %s has no LUN %d", verb, iqn, n)
		}
		return all[i], nil
	}

	var hits []api.LUN
	var names []string
	for _, l := range all {
		if l.Volume == name && (target == "" || targetname.Matches(target, l.Target)) {
			hits, names = append(hits, l), append(names, lunName(l))
		}
	}
	switch {
	case len(hits) == 1:
		return hits[0], nil
	case len(hits) > 1:
		return api.LUN{}, usagef(advice.Run("lun %s %s", verb, names[0]),
			"lun %s: volume %s has %d LUNs: %s; specify one of them",
			verb, name, len(hits), strings.Join(names, ", "))
	case target != "":
		return api.LUN{}, api.Errorf(api.CodeNotFound, list, "lun %s: volume %s has no LUN in target %s", verb, name, target)
	}
	return api.LUN{}, api.Errorf(api.CodeNotFound, list,
		"lun %s: no LUN found for volume %s; specify a LUN by its volume's name or as IQN/NUMBER", verb, name)
}

func (a *app) lunCmd() *cobra.Command {
	var (
		sz     sizeFlag
		req    api.LUNCreate
		create *cobra.Command
	)
	create = a.verb("create VOLUME", "Export a volume as a LUN, and optionally create the volume",
		func(ctx context.Context, args []string) error {
			switch {
			case req.Target == "":
				return usagef("clusteradm target list", "lun create: --target is required")
			case req.LUN < -1 || req.LUN > 16383:
				return usagef("", "lun create: invalid --lun %d: must be between 0 and 16383", req.LUN)
			case sz == 0 && req.Store == "" && (req.Node != "" || req.Integrity):
				return usagef("", "lun create: --node and --integrity apply only to a new volume, "+
					"which requires --size or --store")
			}
			if err := checkReplicas(create, req.Replicas, req.MinReplicas); err != nil {
				return err
			}
			if err := storeSize("lun create", args[0], req.Store, int64(sz), false); err != nil {
				return err
			}
			if err := checkBlockSize("lun create", req.BlockSize); err != nil {
				return err
			}
			req.Volume, req.Size, req.RequestID = args[0], int64(sz), uuid.NewString()
			target := a.targetForHostSteps(ctx, req.Target)
			l, err := call(ctx, a, api.RouteCreateLUN, req)
			if err != nil {
				return err
			}
			a.warn(l.Warning)
			if a.format != "table" {
				return printOne(a, l, lunView())
			}
			printHostSteps(a.Out, l, target)
			return nil
		})
	create.Long = `Export a volume as a LUN of a target. With --size or --store, the command also
creates the volume. It prints the commands with which a Linux host logs in.

Without --lun, a volume gets the number that it had in the target before, or
else a number that no other volume has had. The command warns if another target
already exports the volume for writing, unless you pass --shared.

To replace a LUN of another iSCSI target, pass its --wwid and --serial, so that
hosts recognize the disk (see initiators.md in the manual).

Specify a size as ` + size.Help + `.`
	create.Example = "  clusteradm lun create v1 --target iqn.2026-11.example:disks --size 64M"
	f := create.Flags()
	f.StringVar(&req.Target, "target", "", "add the LUN to this target (required)")
	f.Var(&sz, "size", "create the volume with this size: "+size.Help)
	f.IntVar(&req.BlockSize, "block-size", 512, "logical block size of a new volume in bytes: 512 or 4096")
	f.IntVar(&req.Replicas, "replicas", 0, "for a new volume, "+replicasHelp)
	f.IntVar(&req.MinReplicas, "min-replicas", 0, minReplicasHelp)
	f.IntVar(&req.MinInSync, "min-in-sync", 0, "for a new volume, "+minInSyncHelp)
	f.StringVar(&req.Node, "node", "",
		"place the replicas of a new volume on these nodes, comma-separated (default: automatic)")
	f.StringVar(&req.Store, "store", "", "for a new volume, "+storeHelp)
	f.BoolVar(&req.Integrity, "integrity", false,
		"for a new volume, store a checksum for every 4 KiB and verify it on each read")
	f.BoolVar(&req.Encrypted, "encrypt", false, "encrypt a new volume and its snapshots at rest")
	f.BoolVar(&req.Reserved, "reserve", false, "for a new volume, "+reserveHelp)
	identityFlags(create, &req.WWID, &req.Serial)
	f.IntVar(&req.LUN, "lun", -1, "LUN number; -1 selects an unused number")
	f.BoolVar(&req.ReadOnly, "read-only", false, "export the volume read-only")
	f.BoolVar(&req.Shared, "shared", false, "mark the LUN as meant for several hosts that coordinate their writes")
	f.BoolVar(&req.IfNotExists, "if-not-exists", false, "succeed if an identical LUN already exists")
	a.completeNodes(create, "node")
	_ = create.RegisterFlagCompletionFunc("target", a.targets())
	create.ValidArgsFunction = complete(a, api.RouteListVolumes, func(v api.Volume) string { return v.Name })

	list := a.listVerb("list", "List the LUNs", func(ctx context.Context, _ []string) error {
		l, err := getList(ctx, a, api.RouteListLUNs)
		if err != nil {
			return err
		}
		return printList(a, l, lunView())
	})
	var under string
	del := a.verb("delete VOLUME|IQN/LUN [LUN]", "Remove a LUN from its target, and keep the volume",
		func(ctx context.Context, args []string) error {
			name := strings.Join(args, "/") // "IQN 1" means "IQN/1"
			if !strings.Contains(name, "/") {
				all, err := get(ctx, a, api.RouteListLUNs)
				if err != nil {
					return err
				}
				l, err := pickLUN(all.Items, "delete", name, under)
				if err != nil {
					return err
				}
				name = lunName(l)
			}
			iqn, n, err := splitLUN(name)
			if err != nil {
				return err
			}
			if err := a.confirm(ctx, "delete LUN "+name+", so that its initiators lose access to the volume"); err != nil {
				return err
			}
			d, err := call(ctx, a, api.RouteDeleteLUN, api.OfLUN[api.None]{IQN: iqn, Number: fmt.Sprint(n)})
			if err != nil {
				return err
			}
			a.warn(d.Warning)
			return a.printDone(d, "LUN "+name+" is deleted; its volume is kept")
		})
	del.Example = "  clusteradm lun delete v1\n  clusteradm lun delete iqn.2026-11.example:disks/1"
	del.Flags().StringVar(&under, "target", "", "select the LUN in this target, if the volume has several LUNs")
	_ = del.RegisterFlagCompletionFunc("target", a.targets())
	del.ValidArgsFunction = complete(a, api.RouteListLUNs, lunName)
	return a.group(&cobra.Command{Use: "lun", Short: "Manage the LUNs that export volumes over iSCSI"}, create,
		list, a.lunShowCmd(), a.lunTopCmd(), del)
}
