package verbs

import (
	"context"
	"errors"
	"os"
	"strconv"

	"github.com/google/uuid"
	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/fence/qdisk"
)

func qdiskError(err error) error {
	return diskError(err, "", map[error]api.Code{os.ErrNotExist: api.CodeNotFound, qdisk.ErrFormat: api.CodeNotFound})
}

func (a *app) qdiskCmd() *cobra.Command {
	create := a.verb("create DEVICE", "Format a device as the cluster's quorum disk, erasing its contents",
		func(ctx context.Context, args []string) error {
			s, err := get(ctx, a, api.RouteGetStatus)
			if err != nil {
				return err
			}
			id, err := uuid.Parse(s.UUID)
			if err != nil {
				return api.Errorf(api.CodeNoQuorum, "clusteradm init NAME",
					"qdisk create: this node is not a member of a cluster")
			}
			err = qdisk.Create(args[0], id, false)
			if errors.Is(err, qdisk.ErrInUse) {
				if err := a.confirm(ctx, "erase all data on "+args[0]); err != nil {
					return err
				}
				err = qdisk.Create(args[0], id, true)
			}
			if err != nil {
				return qdiskError(err)
			}
			return a.printDone(api.Done{}, args[0]+" is the quorum disk of "+s.Cluster+
				"; set it as device in the [qdisk] section of clusterd.toml on every node")
		})
	list := a.verb("list DEVICE", "Show the last heartbeat of each node; works without clusterd",
		func(_ context.Context, args []string) error {
			d, err := qdisk.Open(args[0], uuid.Nil, false)
			if err != nil {
				return qdiskError(err)
			}
			defer d.Close()
			es, err := d.Read(qdisk.MaxNodes)
			if err != nil {
				return qdiskError(err)
			}
			return printList(a, api.List[qdisk.Entry]{Items: es}, view[qdisk.Entry]{
				kind: "QuorumDiskEntry",
				name: func(e qdisk.Entry) string { return e.Node },
				cols: []col[qdisk.Entry]{
					{head: "INDEX", right: true, cell: func(e qdisk.Entry) string { return strconv.Itoa(e.Index) }},
					{head: "NODE", cell: func(e qdisk.Entry) string { return e.Node }},
					{head: "INCARNATION", right: true, cell: func(e qdisk.Entry) string {
						return strconv.FormatUint(e.Incarnation, 10)
					}},
					{head: "SEQUENCE", right: true, cell: func(e qdisk.Entry) string { return strconv.FormatUint(e.Seq, 10) }},
					{head: "SEES LEADER", cell: func(e qdisk.Entry) string { return strconv.FormatBool(e.Leased) }},
					{head: "SCORE", right: true, cell: func(e qdisk.Entry) string {
						return strconv.FormatUint(uint64(e.Score), 10)
					}},
					{head: "NEEDED", right: true, cell: func(e qdisk.Entry) string {
						return strconv.FormatUint(uint64(e.MinScore), 10)
					}},
					{head: "BOOT-ID", wide: true, cell: func(e qdisk.Entry) string { return e.Boot.String() }},
				},
			})
		})
	return a.group(&cobra.Command{Use: "qdisk",
		Short: "Manage the quorum disk, which shows which nodes are alive during a network failure"}, create,
		alias(list, "ls", "dump"))
}
