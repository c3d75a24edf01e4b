<?xml version="1.0" encoding="utf-8"?>
<service>
  <short>Blockhouse</short>
  <description>A node or arbiter of a Blockhouse cluster. iSCSI and the kernel's DLM are not encrypted, so enable this service only in the zone of the storage network.</description>
  <port protocol="tcp" port="3205"/>  <!-- iSNS -->
  <port protocol="tcp" port="3260"/>  <!-- iSCSI -->
  <port protocol="tcp" port="7420"/>  <!-- API -->
  <port protocol="tcp" port="7421"/>  <!-- Raft and leases -->
  <port protocol="tcp" port="7422"/>  <!-- gossip -->
  <port protocol="udp" port="7422"/>
  <port protocol="tcp" port="7423"/>  <!-- arbiter -->
  <port protocol="tcp" port="7424"/>  <!-- replication -->
  <port protocol="tcp" port="7425"/>  <!-- cluster locks -->
  <port protocol="tcp" port="7426"/>  <!-- web console -->
  <port protocol="tcp" port="21064"/> <!-- the kernel's DLM -->
</service>
