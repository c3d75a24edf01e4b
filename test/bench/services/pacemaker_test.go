//go:build bench

package services

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testnet"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/test/internal/totem"
)

type pacemaker struct {
	*lab
	ports []*testnet.Port
	procs []*testproc.Proc
}

// node is a script that runs corosync and Pacemaker as if on a separate machine. NAME is replaced
// by the machine's name, and DIR by the shared directory.
const node = `
hostname NAME
for d in /run /var/lib/corosync /var/lib/pacemaker /var/log; do mount -t tmpfs -o mode=755 none $d; done
mount -t tmpfs none /dev/shm
mkdir -p /run/lock /run/resource-agents /run/mysqld /var/log/mysql /var/log/cluster
chown mysql /run/mysqld /var/log/mysql
install -d -o hacluster -g haclient -m 750 /run/crm /var/log/pacemaker /var/lib/pacemaker /var/lib/pacemaker/cib /var/lib/pacemaker/pengine /var/lib/pacemaker/blackbox /var/lib/pacemaker/cores
corosync -f -c DIR/corosync.conf &
until corosync-cfgtool -s >/dev/null 2>&1; do sleep 0.1; done
pacemakerd &
if [ NAME = p1 ] && [ ! -e DIR/configured ]; then
	until cibadmin --replace --scope resources --xml-file DIR/resources.xml 2>/dev/null; do sleep 1; done
	touch DIR/configured
fi
wait
`

const resources = `<resources>
<primitive id="off" class="stonith" type="fence_dummy"><instance_attributes id="off-a">
<nvpair id="off-f" name="status_file" value="DIR/theirs.power"/><nvpair id="off-l" name="pcmk_host_list" value="p1 p2 p3"/><nvpair id="off-c" name="pcmk_host_check" value="static-list"/>
</instance_attributes></primitive>
<group id="db">
<primitive id="address" class="ocf" provider="heartbeat" type="IPaddr2"><instance_attributes id="address-a">
<nvpair id="address-i" name="ip" value="ADDRESS"/><nvpair id="address-n" name="cidr_netmask" value="24"/>
</instance_attributes><operations><op id="address-m" name="monitor" interval="10s"/></operations></primitive>
<primitive id="sql" class="ocf" provider="heartbeat" type="mysql"><instance_attributes id="sql-a">
<nvpair id="sql-b" name="binary" value="/usr/sbin/mysqld"/><nvpair id="sql-d" name="datadir" value="DIR/theirs/mysql"/>
<nvpair id="sql-s" name="socket" value="/run/mysqld/db.sock"/><nvpair id="sql-p" name="pid" value="/run/mysqld/db.pid"/><nvpair id="sql-l" name="log" value="/var/log/mysql/db.log"/>
<nvpair id="sql-c" name="config" value="/etc/mysql/my.cnf"/><nvpair id="sql-u" name="user" value="mysql"/><nvpair id="sql-g" name="group" value="mysql"/>
<nvpair id="sql-x" name="additional_parameters" value="--bind-address=0.0.0.0 --skip-name-resolve --init-file=DIR/init.sql --innodb-log-file-size=16M --innodb-buffer-pool-size=32M"/>
</instance_attributes><operations><op id="sql-m" name="monitor" interval="20s" timeout="30s"/><op id="sql-t" name="start" interval="0" timeout="120s"/></operations></primitive>
</group>
</resources>
`

func newPacemaker(l *lab) *pacemaker {
	p := &pacemaker{lab: l, procs: make([]*testproc.Proc, 3)}
	var nodes []totem.Node
	for i := 1; i <= 3; i++ {
		name := fmt.Sprintf("p%d", i)
		port := l.seg.Attach(l.net.Node(name), fmt.Sprintf("10.79.0.%d/24", 10+i))
		p.ports = append(p.ports, port)
		nodes = append(nodes, totem.Node{Name: name, IP: port.IP()})
	}
	l.write("corosync.conf", totem.Config("beside", nodes))
	l.write("resources.xml", strings.NewReplacer("DIR", l.dir, "ADDRESS", p.address()).Replace(resources))
	for i := range p.ports {
		p.start(i)
	}
	p.whole()
	return p
}

func (p *pacemaker) start(i int) {
	name := fmt.Sprintf("p%d", i+1)
	p.procs[i] = p.ports[i].Node().Start(testproc.Spec{Name: name, Grace: time.Millisecond,
		Args: []string{"unshare", "-mup", "--fork", "--kill-child", "--mount-proc",
			"sh", "-c", strings.NewReplacer("NAME", name, "DIR", p.dir).Replace(node)}})
}

// whole waits until a running machine sees all three machines and the resources.
func (p *pacemaker) whole() {
	p.t.Helper()
	out := []byte{}
	testwait.Until(p.t, "Pacemaker is healthy", patience, func() (bool, string) {
		pid, err := os.ReadFile(fmt.Sprintf("/proc/%d/task/%[1]d/children", p.procs[0].PID()))
		if f := strings.Fields(string(pid)); err == nil && len(f) > 0 {
			out, _ = exec.Command("nsenter", "-t", f[0], "-m", "-u", "-p", "-n", "crm_mon", "-1").CombinedOutput()
		}
		text := string(out)
		return strings.Contains(text, "Online: [ p1 p2 p3 ]") && strings.Contains(text, "(ocf:heartbeat:mysql):\t Started"), text
	})
}

func (p *pacemaker) address() string { return "10.79.0.60" }

func (p *pacemaker) owner(address string) int {
	for i, x := range p.ports {
		if has(x.Node(), address) {
			return i
		}
	}
	p.t.Fatalf("no node has the address %s", address)
	return -1
}

func (p *pacemaker) cut(i int) {
	p.ports[i].Down()
	killAll(p.ports[i].Node())
}

func (p *pacemaker) back(i int) {
	_, _ = p.ports[i].Node().Run("sh", "-c", "ip -o -4 addr show to "+p.address()+
		" | while read n d f a x; do ip addr del $a dev $d; done")
	p.ports[i].Up()
	p.start(i)
	p.whole()
}
