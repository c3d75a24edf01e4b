package plan

import (
	"fmt"
	"path"
	"strconv"
	"time"

	"github.com/blockhouse-san/blockhouse/config/clusterconf"
	"github.com/blockhouse-san/blockhouse/fence/agent"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
)

// FromClusterConf returns a node's fence methods and all fence devices from an imported
// cluster.conf. A method with a fence_manual device becomes the manual method. The caller must fill
// in the devices' Actions, because only the agent knows them.
func FromClusterConf(c *clusterconf.Config, node string) ([]Method, []Device, error) {
	n, ok := c.Node(node)
	if !ok {
		return nil, nil, fmt.Errorf("<clusternode> %q not found", node)
	}
	var devices []Device
	manual := map[string]bool{}
	for _, d := range c.Devices {
		if d.Manual() {
			manual[d.Name] = true
			continue
		}
		devices = append(devices, Device{Name: d.Name, Agent: path.Base(d.Agent), Params: d.Args.Map()})
	}
	var methods []Method
	for _, m := range n.Methods {
		x := Method{Name: m.Name, Kind: fencing.Agent}
		for _, u := range m.Uses {
			if manual[u.Device] {
				x.Kind = fencing.Manual
				continue
			}
			a, ok := u.Args.Get("action")
			if !ok {
				a, _ = u.Args.Get("option")
			}
			x.Uses = append(x.Uses,
				Use{Device: u.Device, Params: u.Args.Map("action", "option", "nodename"), Action: agent.Action(a)})
			// The plug distinguishes the outlets of one device.
			last := &x.Uses[len(x.Uses)-1]
			if n, err := strconv.Atoi(last.Params["delay"]); err == nil && n > 0 && n <= 3600 {
				last.Delay = time.Duration(n) * time.Second // applies to the first action only
				delete(last.Params, "delay")
			}
			for _, k := range []string{"plug", "port"} {
				if v, ok := last.Params[k]; ok {
					last.Plug = v
					delete(last.Params, k)
				}
			}
		}
		if x.Kind == fencing.Manual && len(x.Uses) > 0 {
			return nil, nil, fmt.Errorf("%w %s of %s: a method cannot mix manual confirmation with devices; "+
				"put fence_manual in a separate, last method", ErrConfig, m.Name, node)
		}
		methods = append(methods, x)
	}
	return methods, devices, nil
}
