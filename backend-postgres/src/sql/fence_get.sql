-- $1 name  $2 key
SELECT v.value, v.token FROM leasehold.fence_values AS v WHERE v.name = $1 AND v.key = $2
