package demo

import (
	"fmt"
	"net"
	"strconv"
)

// ports holds the ports of a node. All nodes use the same ports, each on its own address.
type ports struct {
	API    int `json:"api"`
	Raft   int `json:"raft"`
	Gossip int `json:"gossip"`
	ISCSI  int `json:"iscsi"`
	// Replica is 0 in demos created before this port existed. The port is then derived from the
	// Raft port.
	Replica int `json:"replica,omitempty"`
	// Web is 0 in demos created before the web console existed. Their nodes use the default port.
	Web int `json:"web,omitempty"`
}

var defaultPorts = ports{API: 7420, Raft: 7421, Gossip: 7422, ISCSI: 3260, Replica: 7424, Web: 7426}

// listenConfig describes where the nodes listen. Their addresses are Prefix + ".11", ".12" and so
// on.
type listenConfig struct {
	Prefix string `json:"prefix"` // "127.0.0"
	Ports  ports  `json:"ports"`
}

// addr returns the address of node i, counting from 0.
func (p listenConfig) addr(i int) string { return p.Prefix + "." + strconv.Itoa(11+i) }

// free returns an error unless all addresses and ports can be bound now.
func (p listenConfig) free() error {
	for i := range nodeNames {
		for _, port := range []int{p.Ports.API, p.Ports.Raft, p.Ports.Gossip, p.Ports.ISCSI, p.Ports.Replica, p.Ports.Web} {
			l, err := net.Listen("tcp4", net.JoinHostPort(p.addr(i), strconv.Itoa(port)))
			if err != nil {
				return err
			}
			_ = l.Close()
		}
		u, err := net.ListenPacket("udp4", net.JoinHostPort(p.addr(i), strconv.Itoa(p.Ports.Gossip)))
		if err != nil {
			return err
		}
		_ = u.Close()
	}
	return nil
}

// chooseAddresses finds free addresses and ports. It tries the documented addresses first, then
// other loopback networks in case another demo is running, and then other ports in case a process
// listens on all addresses.
func chooseAddresses() (listenConfig, error) {
	var first error
	for _, shift := range []int{0, 10000, 20000, 30000, 40000} {
		p := defaultPorts
		p.API, p.Raft, p.Gossip, p.ISCSI, p.Replica = p.API+shift, p.Raft+shift, p.Gossip+shift, p.ISCSI+shift, p.Replica+shift
		p.Web += shift
		for net := range 32 {
			pl := listenConfig{Prefix: fmt.Sprintf("127.0.%d", net), Ports: p}
			err := pl.free()
			if err == nil {
				return pl, nil
			}
			if first == nil {
				first = err
			}
		}
	}
	return listenConfig{}, fmt.Errorf("find three free loopback addresses: %w", first)
}
