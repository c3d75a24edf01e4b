package clustercheck

import (
	"cmp"
	"context"
	"encoding/json"
	"net"
	"net/http"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/node/core/netcheck"
	"github.com/blockhouse-san/blockhouse/node/ipc/linktest"
	"github.com/blockhouse-san/blockhouse/node/ipc/snapdata"
)

// replicationPorts returns the addresses, with ports, at which the storage worker of a node accepts connections. It
// returns nil for a node that is not a storage node.
func (c *checker) replicationPorts(node string) map[api.CheckNetwork]string {
	r, _ := c.Record(node)
	if !r.Roles.Storage {
		return nil
	}
	own := cmp.Or(r.Addresses.Replica, config.ReplicaOf(r.Addresses.Raft))
	ports := map[api.CheckNetwork]string{api.CheckReplicationNetwork: own}
	if r.Addresses.Alt != "" { // only then is the port open on other addresses
		_, port, _ := net.SplitHostPort(own)
		ports[api.CheckFirstNetwork] = net.JoinHostPort(r.Addresses.Host(false), port)
		ports[api.CheckSecondNetwork] = net.JoinHostPort(r.Addresses.Alt, port)
	}
	return ports
}

// measureLink measures the direction from this node to peer.
func (c *checker) measureLink(ctx context.Context, peer string, network api.CheckNetwork) *api.LinkMeasurement {
	q := linktest.Request{Node: peer, Address: c.replicationPorts(peer)[network]}
	if netcheck.DropsLargePackets(ctx, q.Address) {
		return &api.LinkMeasurement{DropsLargePackets: true}
	}
	var m api.LinkMeasurement
	if err := c.callWorker(ctx, linktest.PathMeasure, linktest.Timeout+time.Second, q, &m); err != nil {
		m.Error = err.Error()
	}
	return &m
}

// callWorker sends a request to the storage worker of this node.
func (c *checker) callWorker(ctx context.Context, path string, timeout time.Duration, in, out any) error {
	body, err := json.Marshal(in)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	worker := snapdata.Local(c.Config.RunDir)
	defer worker.Close()
	return worker.Do(ctx, http.MethodPost, path, body, out)
}
