//go:build bench

package services

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testnet"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

type ours struct {
	*lab
	c     *cluster.Cluster
	ports []*testnet.Port
}

func newOurs(l *lab) *ours {
	o := &ours{lab: l}
	for i := 1; i <= 3; i++ {
		o.ports = append(o.ports, l.seg.Attach(l.net.Node(fmt.Sprintf("n%d", i)), fmt.Sprintf("10.79.0.%d/24", i)))
	}
	o.c = cluster.New(l.t, 3, cluster.Apart(o.ports...), cluster.Config("[fence]\nhold_out = \"0s\"\n"))
	machine := l.write("bin/clusterd", `#!/bin/sh
exec unshare -m --propagation private /bin/sh -ec '
for d in /run/mysqld /var/log/mysql; do mkdir -p $d; mount -t tmpfs -o mode=755 none $d; done
exec `+cluster.Bin(l.t)+`/clusterd "$@"' sh "$@"
`)
	for _, n := range o.c.Nodes {
		n.Programs = filepath.Dir(machine)
	}
	l.t.Cleanup(func() { // A service outlives its node's daemon.
		for _, p := range o.ports {
			killAll(p.Node())
		}
	})
	o.c.Up()
	for _, n := range o.c.Nodes {
		o.adm("clusteradm fence device add off-" + n.Name + " fence_dummy --set status_file=" + filepath.Join(l.dir,
			n.Name+".power"))
		o.adm("clusteradm fence method set " + n.Name + " power=off-" + n.Name)
	}
	o.add(api.ServiceAdd{Name: "db", Resources: []api.ServiceResource{
		{Type: "ip", Name: "address", Params: map[string]string{"address": o.address()}},
		{Type: "mariadb", Name: "sql", Params: map[string]string{"datadir": l.dir + "/ours/mysql", "bind-address": "0.0.0.0",
			"init-file": l.dir + "/init.sql", "innodb-log-file-size": "16M", "innodb-buffer-pool-size": "32M",
			"tmpdir":            "/run/mysqld", // the default would stay behind in /tmp
			"skip-name-resolve": ""}},          // as under Pacemaker; an existing database would look up each client
	}})
	return o
}

func (o *ours) adm(command string) {
	o.t.Helper()
	if out, err := o.c.Leader().Command(o.t.Context(), command); err != nil {
		o.t.Fatalf("%s: %v: %s", command, err, out)
	}
}

func (o *ours) add(q api.ServiceAdd) {
	o.t.Helper()
	ctx, cancel := context.WithTimeout(o.t.Context(), time.Minute)
	defer cancel()
	if _, err := api.Post[api.Service](ctx, o.c.Leader().API(), api.PathServices, q); err != nil {
		o.t.Fatal(err)
	}
}

func (o *ours) address() string { return "10.79.0.50" }

func (o *ours) owner(address string) int {
	for i, p := range o.ports {
		if has(p.Node(), address) {
			return i
		}
	}
	o.t.Fatalf("no node has the address %s", address)
	return -1
}

func (o *ours) cut(i int) {
	o.ports[i].Down()
	o.c.Nodes[i].PowerCut()
	killAll(o.ports[i].Node())
}

func (o *ours) back(i int) {
	p := o.ports[i]
	_, _ = p.Node().Run("sh", "-c",
		"ip -o -4 addr | awk '$4 ~ /\\/32/ { print $4, $2 }' | while read a d; do ip addr del $a dev $d; done")
	p.Up()
	o.c.Nodes[i].Start()
	testwait.Until(o.t, "our cluster is healthy", patience, func() bool {
		s, err := o.c.Leader().Status()
		on := 0
		for _, n := range s.Nodes {
			if n.State == api.NodeOnline {
				on++
			}
		}
		return err == nil && on == 3 && len(s.Fences) == 0 && len(s.Quorum.Online) == 3
	})
}

// crowd puts n addresses, one service each, on a machine that is not the leader and does not run
// the database. It returns how long after the loss of that machine the last address responds again.
func (o *ours) crowd(n int) (last time.Duration) {
	o.t.Helper()
	lead, db := o.c.Leader().Name, o.owner(o.address())
	victim := slices.IndexFunc(o.c.Nodes, func(x *cluster.Node) bool { return x.Name != lead && x != o.c.Nodes[db] })
	next := o.c.Nodes[db].Name
	ctx, cancel := context.WithCancel(o.t.Context())
	defer cancel()
	var all []string
	var ws []*watch
	for i := range n {
		a := fmt.Sprintf("10.79.0.%d", 100+i)
		all = append(all, a)
		o.add(api.ServiceAdd{Name: fmt.Sprintf("s%d", i), Nodes: []string{o.c.Nodes[victim].Name, next},
			Resources: []api.ServiceResource{{Type: "ip", Name: "a", Params: map[string]string{"address": a}}}})
	}
	for _, a := range all {
		testwait.Until(o.t, a+" is there", patience, func() bool { return has(o.ports[victim].Node(), a) })
		ws = append(ws, o.watch(ctx, a, "0.2"))
	}
	time.Sleep(time.Second)
	gone := time.Now()
	o.cut(victim)
	for i, w := range ws {
		testwait.Until(o.t, all[i]+" answers again", patience, func() bool { _, ok := w.after(gone); return ok })
		t, _ := w.after(gone)
		last = max(last, t.Sub(gone))
	}
	o.t.Logf("%d addresses: the last one answers after %.1f s", n, last.Seconds())
	o.back(victim)
	o.remove(n)
	return last
}

// remove deletes the services that crowd created.
func (o *ours) remove(n int) {
	o.t.Helper()
	ctx, cancel := context.WithTimeout(o.t.Context(), patience)
	defer cancel()
	c, yes := o.c.Leader().API(), true
	for i := range n {
		if _, err := api.Post[api.Service](ctx, c, fmt.Sprintf("%s/s%d", api.PathServices, i),
			api.ServiceChange{Disabled: &yes}); err != nil {
			o.t.Fatal(err)
		}
	}
	for i := range n {
		testwait.Until(o.t, "a service is removed", patience, func() bool {
			_, err := api.Delete(ctx, c, fmt.Sprintf("%s/s%d", api.PathServices, i))
			return err == nil
		})
	}
}
