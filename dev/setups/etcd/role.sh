etcdctl role add leasehold
etcdctl role grant-permission leasehold --prefix=true readwrite PREFIX/
etcdctl user grant-role USER leasehold
