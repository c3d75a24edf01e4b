package selffence

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/fence/agent"
	"github.com/blockhouse-san/blockhouse/fence/sbd"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

// SBDAgent is the built-in fence agent "sbd". It writes a message to the victim's mailbox on a
// shared disk and waits for msgwait. Either clusterd or sbd may be watching the mailbox on the
// victim.
type SBDAgent struct {
	cfg   config.Config
	node  string
	clock env.Clock
}

// SBDName is the agent name that fence devices use for SBDAgent.
const SBDName = "sbd"

// NewSBDAgent returns the agent that runs on node.
func NewSBDAgent(cfg config.Config, node string, clock env.Clock) *SBDAgent {
	return &SBDAgent{cfg: cfg, node: node, clock: clock}
}

// sbdMetadata has no "on" action. A node that was reset restarts automatically, and a node that was
// powered off must be powered on by an operator.
const sbdMetadata = `<resource-agent name="sbd" shortdesc="Fence through a mailbox on a shared disk (built in)"><parameters>
<parameter name="action" required="1"><content type="string" default="reboot"/></parameter>
<parameter name="plug" obsoletes="port"><content type="string"/><shortdesc>Name of the node's slot</shortdesc></parameter>
<parameter name="devices"><content type="string"/><shortdesc>1 to 3 devices, separated by commas (default: sbd.devices of the node that runs the agent)</shortdesc></parameter>
</parameters><actions><action name="reboot"/><action name="off"/><action name="status"/><action name="monitor"/></actions></resource-agent>`

// Metadata implements agent.Builtin.
func (s *SBDAgent) Metadata() *agent.Metadata {
	m, err := agent.ParseMetadata([]byte(sbdMetadata))
	if err != nil {
		panic(err) // the metadata is a constant
	}
	return m
}

func (s *SBDAgent) devices(params map[string]string) ([]*sbd.Disk, error) {
	paths := s.cfg.SBD.Devices
	if v := params["devices"]; v != "" {
		paths = strings.FieldsFunc(v, func(r rune) bool { return r == ',' || r == ' ' })
	}
	if len(paths) == 0 {
		return nil, fmt.Errorf("no SBD device is configured for %s: set devices=PATH on the fence device, "+
			"or set devices in the [sbd] section of clusterd.toml", s.node)
	}
	return openSBD(paths)
}

// Do implements agent.Builtin.
func (s *SBDAgent) Do(ctx context.Context, a agent.Action, params map[string]string, out io.Writer) (err error) {
	disks, err := s.devices(params)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, closeSBD(disks)) }()
	victim := params["plug"]
	if victim == "" {
		victim = params["nodename"]
	}
	switch a {
	case agent.Reboot, agent.Off:
		m := sbd.Reset
		if a == agent.Off {
			m = sbd.Off
		}
		began := s.clock.Now()
		if err := sbd.Fence(ctx, s.clock, disks, victim, s.node, m); err != nil {
			return err
		}
		fmt.Fprintf(out, "sbd: sent %s to %s and waited for msgwait (%v)\n",
			m, victim, s.clock.Now().Sub(began).Round(time.Millisecond))
		return nil
	case agent.Status, agent.Monitor:
		for _, d := range disks {
			if _, err := d.Header(); err != nil {
				return err
			}
			if a == agent.Monitor {
				continue
			}
			n, err := d.Lookup(victim)
			if err != nil {
				return fmt.Errorf("%w: the node is not watching an SBD slot on this device", err)
			}
			if m, from, err := d.Mailbox(n); err != nil || m.Kills() {
				return errors.Join(err, fmt.Errorf("%w: the node's SBD slot contains the message %q from %s",
					agent.ErrOff, m, from))
			}
		}
		return nil
	}
	return fmt.Errorf("the sbd agent does not support the action %q", a)
}

// Limit returns the minimum time that fencing takes, plus a margin for slow writes. It returns 0 if
// this node cannot determine the time.
func (s *SBDAgent) Limit(params map[string]string) (t time.Duration) {
	disks, err := s.devices(params)
	if err != nil {
		return 0
	}
	defer func() { _ = closeSBD(disks) }() // nothing was written
	for _, d := range disks {
		h, err := d.Header()
		if err != nil {
			return 0
		}
		t = max(t, h.Timeouts.MsgWait+10*time.Second)
	}
	return t
}
