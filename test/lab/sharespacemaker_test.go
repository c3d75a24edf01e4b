//go:build bench

package lab

import (
	"fmt"
	"strings"

	"github.com/blockhouse-san/blockhouse/test/internal/totem"
)

// instantFence is a fence agent that only confirms. fence_dummy would add the start of Python, which
// takes seconds in a guest.
const instantFence = `#!/bin/sh
while read -r line; do
	[ "$line" != action=metadata ] || echo '<resource-agent name="fence_instant"><parameters/><actions>
<action name="reboot"/><action name="off"/><action name="monitor"/></actions></resource-agent>'
done
`

// pacemaker is the cluster with which TestSharesBench compares a share. As is usual, both servers
// are logged in to the disk all the time, whereas a NAS service logs in during its failover.
type pacemaker struct {
	servers []*host
}

// primitive returns the XML of a Pacemaker resource. Each parameter has the form NAME=VALUE.
func primitive(class, agent string, parameters ...string) string {
	out := fmt.Sprintf(`<primitive id=%q %s type=%[1]q><instance_attributes id="%[1]s-p">`, agent, class)
	for _, p := range parameters {
		name, value, _ := strings.Cut(p, "=")
		out += fmt.Sprintf(`<nvpair id="%s-%s" name=%[2]q value=%q/>`, agent, name, value)
	}
	return out + "</instance_attributes></primitive>"
}

// startPacemaker serves the client's /mnt/theirs from the first of two new guests.
func (n *nasLab) startPacemaker() *pacemaker {
	n.admin("target create "+pacemakerTarget, "lun create theirs --size 512M --target "+pacemakerTarget, "acl open "+pacemakerTarget+" --yes")
	like := n.servers[0].cfg
	p := &pacemaker{n.l.guests(n.t, like.Links[0].Bridge, 3, 4, like)}
	var nodes []totem.Node
	for _, h := range p.servers {
		nodes = append(nodes, totem.Node{Name: h.Name(), IP: h.ip})
	}
	const ocf = `class="ocf" provider="heartbeat"`
	n.writeFile("fence_instant", instantFence)
	n.writeFile("corosync.conf", strings.Replace(totem.Config("beside", nodes), "corosync_votequorum", "corosync_votequorum\ntwo_node: 1", 1))
	n.writeFile("resources.xml", `<resources>`+primitive(`class="stonith"`, "fence_instant", "pcmk_host_list=host3 host4")+
		`<group id="nas"><meta_attributes id="stay"><nvpair id="sticky" name="resource-stickiness" value="100"/></meta_attributes>`+
		primitive(ocf, "Filesystem", "device=/dev/sda", "directory=/srv/theirs", "fstype=xfs")+
		primitive(ocf, "nfsserver", "nfs_shared_infodir=/srv/theirs/info", "nfs_init_script=/lab/nfsd", "nfs_no_notify=true")+
		primitive(ocf, "exportfs", "directory=/srv/theirs", "clientspec=10.99.0.0/24", "fsid=0", "options=rw,no_root_squash")+
		primitive(ocf, "IPaddr2", "ip=10.99.0.70", "cidr_netmask=24")+`</group></resources>`)
	for _, h := range p.servers {
		p.start(h)
	}
	p.await(p.servers[0], "Online: . host3 host4")
	p.servers[0].MustRun("mkfs.xfs -q /dev/sda; cibadmin --replace --scope resources --xml-file /lab/resources.xml")
	if strings.Contains(p.await(p.servers[0], "IPaddr2.*Started"), "host4") {
		p.servers[0], p.servers[1] = p.servers[1], p.servers[0]
	}
	n.clients[0].MustRun("mkdir /mnt/theirs; mount -t nfs4 10.99.0.70:/ /mnt/theirs")
	return p
}

const pacemakerTarget = "iqn.2026-11.lab.blockhouse:pacemaker"

func (*pacemaker) start(h *host) {
	h.StartInitiator(initiatorOf(h.Name()))
	h.Discover("10.99.0.1")
	h.Login(pacemakerTarget, "10.99.0.1", 1)
	h.Start(`cp /lab/fence_instant /usr/sbin; mkdir -p /srv/theirs /run/resource-agents /var/lib/corosync
rpcbind; corosync -f -c /lab/corosync.conf &
until corosync-cfgtool -s; do sleep 1; done; PCMK_logfile=/lab/$HOSTNAME.pacemaker exec pacemakerd`)
}

// await waits until the cluster is idle and its status has a line that matches, and returns the line.
func (*pacemaker) await(h *host, pattern string) string {
	return h.MustRun(fmt.Sprintf(`while ((SECONDS < 90)); do
	if crm_mon -1 2>&1 | grep %q; then crm_resource --wait; exit; fi
	sleep 2
done
crm_mon -1; exit 1`, pattern))
}

func (p *pacemaker) revive(h *host) {
	h.Guest = h.Reboot()
	p.start(h)
	p.await(h, "Online: . host3 host4")
}
