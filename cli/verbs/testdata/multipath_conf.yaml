apiVersion: blockhouse/v1
kind: MultipathConf
multipath: |
  # Blockhouse, for /etc/multipath/conf.d/blockhouse.conf
  defaults {
  	# Create a multipath device for every LUN with more than one path. Some distributions
  	# default to "strict", which requires adding each LUN manually.
  	find_multipaths yes
  }
  devices {
  	device {
  		vendor "BLKHOUSE"
  		product ".*"
  		path_grouping_policy group_by_prio
  		prio alua
  		path_checker tur
  		failback immediate
  		# multipathd puts it in the place of iscsid.conf's replacement_timeout. Not below 3.
  		fast_io_fail_tmo 3
  		# I/O waits while no path is there. With a number in its place programs get an
  		# error after as many checks.
  		no_path_retry queue
  	}
  }
iscsid: |
  # Blockhouse, for /etc/iscsi/iscsid.conf, with dm-multipath. Existing node records keep
  # their settings. To update them, run: iscsiadm -m node -o update -n NAME -v VALUE
  node.startup = automatic
  node.session.timeo.replacement_timeout = 3
  node.conn[0].timeo.noop_out_interval = 2
  node.conn[0].timeo.noop_out_timeout = 2
