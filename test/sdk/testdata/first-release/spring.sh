sed -i.bak 's/String item) {}/String item, Carrier carrier) {} public enum Carrier { POST }/
s/request.item());$/request.item(), Carrier.POST);/' src/main/java/shop/Shop.java
mvn -q -Dmaven.test.skip package
