zkCli.sh -server HOST:2181 create /ROOT "" digest:USER:BASE64_OF_SHA1:cdrw
