# Users of applications. Needs a Secret redis-hive-users with a key for each of them.
users:
  mail:
    rules: "~mail:* &mail:* +@all -@dangerous +info"
  shop:
    rules: "~shop:* &shop:* +@all -@dangerous +info"
